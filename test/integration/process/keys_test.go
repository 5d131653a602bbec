package process

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/test/lib/catest"
	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// addP256Cluster writes the files of a cluster whose CA has a P-256 key.
func addP256Cluster(t *testing.T) *cluster.Cluster {
	ca := catest.NewP256(t, cluster.Name)
	c := cluster.New(t).Add(cluster.Spec{Name: "west", Authority: ca, Trusts: []*trust.Authority{ca}})
	cluster.IssueAll(t, ca, c.Name, c.Dir, "")
	return c
}

func TestWeakRootIsOnlyNoted(t *testing.T) {
	t.Parallel()
	c := addP256Cluster(t)
	c.Watcher.Start()
	c.Agent.Start()

	wait.For(t, func(try wait.Try) {
		got := cluster.Run(t, wait.Timeout, "status", "--addr", c.HTTP)
		require.Zero(try, got.Code, got.Stdout)
		require.Regexp(try, `(?s)root CA "CN=test root .*P-256.*docs/certificates.md#rotate-the-root-ca`, got.Stdout)
	})
}

// TestKeyThatCannotSign: no process starts with a key that would fail each handshake, and `check` agrees.
func TestKeyThatCannotSign(t *testing.T) {
	t.Parallel()
	c := addP256Cluster(t)
	tunnelFiles := fmt.Sprintf("%[1]s/tunnel.crt,%[1]s/tunnel.key,%[1]s/ca.crt", c.Dir)

	for name, args := range map[string][]string{
		"check-watcher": {"check", "-c", c.ConfigFile()},
		"check-agent":   {"check", "--conf", c.Corefile()},
		"watch":         {"watch", "-c", c.ConfigFile()},
		"dns":           {"dns", "--conf", c.Corefile()},
		"tunnel":        {"tunnel", "--watcher", c.Gossip, "--tls", tunnelFiles},
	} {
		t.Run(name, func(t *testing.T) {
			p := cluster.Program(t, c.Dir, name, "", args...).Launch("GODEBUG=tlsauth=no256ecc")
			require.NotZero(t, p.Wait(), p.Log())
			require.Regexp(t, `\.key: this P-256 key cannot sign .*tlsauth=no256ecc.*ECDSA \(P-384`, p.Log())
		})
	}
}
