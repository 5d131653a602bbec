package tunnel

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
)

func TestSeriesOfRemovedServicesAreDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		registry := prometheus.NewRegistry()
		p := newSeriesPruner(registry)
		total := promauto.With(p).NewCounterVec(prometheus.CounterOpts{Name: "total"}, []string{"service", "cluster"})
		open := promauto.With(p).NewGaugeVec(prometheus.GaugeOpts{Name: "open"}, []string{"service"})
		for _, service := range []string{"", "orders.shop", "removed.preview", "connected.preview"} {
			total.WithLabelValues(service, "east").Inc()
		}
		open.WithLabelValues("connected.preview").Inc()
		go p.run(t.Context(), func(service string) bool { return service == "orders.shop" })
		seriesAfter := func(d time.Duration) int {
			time.Sleep(d)
			return testutil.CollectAndCount(registry)
		}
		require.Equal(t, 5, seriesAfter(9*time.Minute))
		require.Equal(t, 4, seriesAfter(3*time.Minute))
		open.WithLabelValues("connected.preview").Dec()
		require.Equal(t, 2, seriesAfter(13*time.Minute))
	})
}
