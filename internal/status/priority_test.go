package status

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
)

func TestClustersTooOldForPriorities(t *testing.T) {
	table, redis := discovery.NewTable(), newService("shop", "redis", 1)
	publish := func(cluster string, features []string, services ...*discovery.Service) {
		table.Apply(cluster, discovery.Update{Cluster: &discovery.Cluster{Name: cluster, Features: features}, Services: services}, discovery.Version{Epoch: 1})
	}
	problems := func() (texts []string) {
		for _, p := range check(State{Table: table}, (*findings).checkPriorities).Problems {
			texts = append(texts, p.Text)
		}
		return texts
	}
	publish("west", discovery.Features(), redis)
	publish("east", []string{discovery.Tolerant})
	require.Empty(t, problems())

	redis.Failover = &discovery.Failover{Priority: 1}
	publish("west", discovery.Features(), redis)
	require.Equal(t, []string{"too old to follow the priority, failover delay or close-after of shop/redis: east"}, problems())

	redis.Clients = []string{"west", "north"}
	publish("west", discovery.Features(), redis)
	require.Empty(t, problems(), "east cannot use it")
}
