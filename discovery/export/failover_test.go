package export_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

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
	for _, annotation := range []string{export.AnnotationFailoverDelay, export.AnnotationCloseAfter} {
		for _, value := range []string{"30", "-5s", "25h", "500ms", "1d", ""} {
			got := export.Build(export.Input{Service: service(annotate(annotation, value))})
			require.Contains(t, got.Problems[0].Error(), "write it like 30s", value)
			require.Nil(t, got.Service.Failover, value)
		}
	}
	got := export.Build(export.Input{Service: service(headless, annotate(export.AnnotationFailoverDelay, "30s"))})
	require.Contains(t, got.Problems[0].Error(), "has no effect")
	require.Nil(t, got.Service.Failover)
}
