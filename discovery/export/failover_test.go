package export_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/gossip/part"
)

func TestFailoverAnnotations(t *testing.T) {
	got := export.Build(export.Input{Service: service(annotate(
		export.AnnotationPriority, " 2 ", export.AnnotationFailoverDelay, "1m30s", export.AnnotationCloseAfter, "5s",
	))})
	require.Equal(t, &discovery.Failover{Priority: 2, Delay: 90 * time.Second, CloseAfter: 5 * time.Second}, got.Service.Failover)

	got.Service.Failover.WaitUntil = created.Unix()
	encoded, err := part.EncodeService(got.Service)
	require.NoError(t, err)
	decoded, err := part.DecodeService(got.Service.Key(), encoded)
	require.NoError(t, err)
	require.Equal(t, got.Service.Failover, decoded.Failover)

	defaults := service(annotate(export.AnnotationPriority, "0", export.AnnotationFailoverDelay, "0s"))
	require.Nil(t, export.Build(export.Input{Service: defaults}).Service.Failover)
}

func TestInvalidFailoverAnnotations(t *testing.T) {
	for _, value := range []string{"primary", "-1", "1001", "1.5", ""} {
		got := export.Build(export.Input{Service: service(annotate(export.AnnotationPriority, value))})
		require.Contains(t, got.Problems[0].Error(), "is not a number from 0 to 1000", value)
		require.EqualValues(t, discovery.MaxPriority, got.Service.Failover.Priority, "a typo must not activate a standby")
	}
	for annotation, want := range map[string]*discovery.Failover{
		export.AnnotationFailoverDelay: {Delay: 5 * time.Minute},
		export.AnnotationCloseAfter:    nil,
	} {
		for _, value := range []string{"30", "-5s", "25h", "500ms", "1d", ""} {
			got := export.Build(export.Input{Service: service(annotate(annotation, value))})
			require.Contains(t, got.Problems[0].Error(), "write it like 30s", value)
			require.Equal(t, want, got.Service.Failover, value)
		}
	}
	got := export.Build(export.Input{Service: service(headless, annotate(export.AnnotationFailoverDelay, "30s"))})
	require.Contains(t, got.Problems[0].Error(), "has no effect")
	require.Nil(t, got.Service.Failover)
}

// TestSlipMovesNobody: what was published stays. Without that, the export neither takes clients nor gives them up quickly.
func TestSlipMovesNobody(t *testing.T) {
	published := &discovery.Failover{Priority: 2, Delay: time.Hour}
	cautious := &discovery.Failover{Priority: discovery.MaxPriority, Delay: 5 * time.Minute}

	for name, slip := range map[string]func(*corev1.Service){
		"invalid values": annotate(export.AnnotationPriority, "two", export.AnnotationFailoverDelay, "1 h"),
		"misspelt keys":  annotate("isthmus.dev/priorty", "2", "isthmus.dev/failover_delay", "1h"),
		"labels": func(svc *corev1.Service) {
			svc.Labels = map[string]string{export.AnnotationPriority: "2", export.AnnotationFailoverDelay: "1h"}
		},
	} {
		t.Run(name, func(t *testing.T) {
			in := export.Input{Service: service(slip)}
			got := export.Build(in)
			require.Equal(t, cautious, got.Service.Failover)
			require.Len(t, got.Problems, 2)

			in.Published = func(discovery.Key) *discovery.Service { return &discovery.Service{Failover: published} }
			got = export.Build(in)
			require.Equal(t, published, got.Service.Failover)
			require.Len(t, got.Problems, 2)

			in.Published = func(discovery.Key) *discovery.Service { return &discovery.Service{} }
			require.Equal(t, &discovery.Failover{Delay: 5 * time.Minute}, export.Build(in).Service.Failover, "a primary stays one")
		})
	}

	t.Run("a label named priority is no slip", func(t *testing.T) {
		svc := service()
		svc.Labels = map[string]string{"priority": "high"}
		require.Nil(t, export.Build(export.Input{Service: svc}).Service.Failover)
	})

	t.Run("removing the annotations is no slip", func(t *testing.T) {
		in := export.Input{Service: service()}
		in.Published = func(discovery.Key) *discovery.Service { return &discovery.Service{Failover: published} }
		require.Nil(t, export.Build(in).Service.Failover)
	})
}
