package proxy

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestExtendHandover(t *testing.T) {
	const s = time.Second
	for name, tt := range map[string]struct {
		listeners int64
		gaps      []time.Duration // between clients, from the signal on
		want      time.Duration   // from the signal
	}{
		"few services":                  {listeners: 10, gaps: []time.Duration{2 * s}, want: 15 * s},
		"many services without clients": {listeners: 1000, want: 60 * s},
		"a straggler among many":        {listeners: 1000, gaps: []time.Duration{50 * s, 20 * s}, want: 140 * s},
		"many slices for one listener":  {listeners: 1, gaps: []time.Duration{14 * s, 4 * s, 12 * s}, want: 60 * s},
		"clients keep coming":           {listeners: 1, gaps: []time.Duration{14 * s, 10 * s, 20 * s, 40 * s, 80 * s}, want: 165 * s},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tunnel := &Tunnel{cfg: Config{Handover: 15 * s, ExtendHandover: 150 * s}}
				tunnel.listeners.Store(tt.listeners)
				go func() {
					for _, gap := range tt.gaps {
						time.Sleep(gap)
						tunnel.noteClient()
					}
				}()
				time.Sleep(tunnel.cfg.Handover)
				require.Equal(t, tt.want, tunnel.cfg.Handover+tunnel.extendHandover())
			})
		})
	}
}
