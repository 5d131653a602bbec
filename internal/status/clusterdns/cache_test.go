package clusterdns

import (
	"log/slog"
	"math"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	"k8s.io/client-go/kubernetes/fake"

	"github.com/isthmus-dns/isthmus/internal/model/finding"
	"github.com/isthmus-dns/isthmus/test/lib/freeport"
)

func TestCacheDefeatsPercentages(t *testing.T) {
	// aging answers like a cache that gets a query each second, and keeps a record for 3 s.
	var queries atomic.Uint32
	aging := func(m *dns.Msg) {
		n := queries.Add(1)
		soa("ns.dns.ZONE", math.MaxInt32+n/3)(m)
		m.Answer[0].Header().Ttl -= n % 3
	}

	port := freeport.Port(t)
	cluster := serve(t, net.JoinHostPort(clusterIP, port), aging)
	file := resolv(t, podSearch)
	synctest.Test(t, func(t *testing.T) {
		hasPercentages := false
		c := New(Config{
			Resolv: file, Port: port, Zones: []string{"global"}, Client: fake.NewClientset(epoch("global")), Namespace: "isthmus",
			Logger: slog.New(slog.DiscardHandler), HasPercentages: func() bool { return hasPercentages },
		})
		look := func() []finding.Finding {
			c.Look(t.Context())
			return c.Findings()
		}
		require.Empty(t, look(), "no rule suffers")

		hasPercentages = true
		got := look()
		require.Len(t, got, 1)
		require.Equal(t, finding.Note, got[0].Severity)
		require.Contains(t, got[0].Remedy, "name global in its `disable success` line")

		cluster.now(rcode(dns.RcodeServerFailure))
		require.Empty(t, look(), "a cache does not turn a single failure into a problem")

		cluster.now(agents)
		require.Empty(t, look(), "agents whose clocks differ may send the same serial number")
	})
}
