package monitor

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/replica"
)

func TestSuccessorInheritsNoGossipAddress(t *testing.T) {
	members := []replica.Peer{{Cluster: "east", Addr: "192.0.2.1:7946"}}
	neverHeard := func(string) (time.Time, bool) { return time.Time{}, false }
	p := peers{members: func() []replica.Peer { return members }, heard: neverHeard}
	blue, green := []*discovery.Cluster{{Name: "east", UID: "blue"}}, []*discovery.Cluster{{Name: "east", UID: "green"}}
	p.update(blue, nil, nil)

	members = nil
	require.NotEmpty(t, p.update(blue, nil, nil)["east"].Gossip)
	require.Empty(t, p.update(green, nil, nil)["east"].Gossip)
}
