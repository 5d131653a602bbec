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
	p := peers{heard: func(string) (time.Time, bool) { return time.Now(), true }, members: func() []replica.Peer { return members }}
	blue, green := []*discovery.Cluster{{Name: "east", UID: "blue"}}, []*discovery.Cluster{{Name: "east", UID: "green"}}
	p.update(blue, nil, time.Now())

	members = nil
	require.NotEmpty(t, p.update(blue, nil, time.Now())["east"].Gossip)
	require.Empty(t, p.update(green, nil, time.Now())["east"].Gossip)
}
