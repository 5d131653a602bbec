//go:build integration

package isthmus_test

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/coredns/coredns/request"
	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	testcluster "github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/freeport"
	"github.com/isthmus-dns/isthmus/test/lib/need"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// TestDigShowsEachCause queries through the CoreDNS of Kubernetes clusters, with the block of the installation.
func TestDigShowsEachCause(t *testing.T) {
	programs, err := filepath.Glob(filepath.Join(need.Path(t, "ISTHMUS_COREDNS", "coredns"), "[0-9]*"))
	require.NoError(t, err)
	require.NotEmpty(t, programs)
	block, err := os.ReadFile("../../deploy/stub/global.corefile")
	require.NoError(t, err)

	var current atomic.Pointer[stanza]
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	require.NoError(t, err)
	agent := &dns.Server{PacketConn: conn, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, r *dns.Msg) {
		_ = request.NewScrubWriter(r, w).WriteMsg(current.Load().exchange(r))
	})}
	go func() { _ = agent.ActivateAndServe() }()
	defer func() { _ = agent.Shutdown() }()

	for _, program := range programs {
		t.Run(filepath.Base(program), func(t *testing.T) {
			port, dir := freeport.Port(t), t.TempDir()
			zones := "global:" + port + " clusterset.local:" + port + " {\n bind 127.0.0.1"
			corefile := strings.NewReplacer("global:53 {", zones, "10.96.0.53", conn.LocalAddr().String()).Replace(string(block))
			require.NoError(t, os.WriteFile(filepath.Join(dir, "Corefile"), []byte(corefile), 0o600))
			testcluster.Program(t, dir, "coredns", program, "-conf", filepath.Join(dir, "Corefile")).Start()

			for _, c := range failedLookups {
				current.Store(troubledWorld(t, c.change))
				var out []byte
				wait.For(t, func(try wait.Try) { // until CoreDNS listens
					out, err = exec.Command("dig", strings.Fields("@127.0.0.1 -p "+port+" "+c.question)...).Output()
					require.NoError(try, err)
				})
				require.Contains(t, string(out), "status: "+c.rcode)
				require.Regexp(t, `; EDE: \d+ .*`+c.cause, string(out))
			}
		})
	}
}
