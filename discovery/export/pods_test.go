package export_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
)

func TestPodsOfServiceThatIsRoutedPerRequest(t *testing.T) {
	podsOf := func(balance string, count int) *discovery.Pods {
		var all []pod
		for i := range count {
			all = append(all, pod{ip: fmt.Sprintf("10.1.%d.%d", i/250, 1+i%250)})
		}
		in := export.Input{
			Service: service(annotate(export.AnnotationBalance, balance)), Slices: slicesOf(slice(all...)), Cluster: &discovery.Cluster{Name: "west"},
		}
		return export.Build(in).Service.Pods
	}
	listed := podsOf("request", 3)
	require.True(t, listed.BesideClusterIP)
	require.Len(t, listed.Groups[0].Addrs, 3)
	require.Nil(t, podsOf("connection", 3), "it costs nothing without the opt-in")
	require.Nil(t, podsOf("request", 2000), "only the ClusterIP reaches all of them")
}
