//go:build integration

package watcher

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	mdns "github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/deploy"
	"github.com/isthmus-dns/isthmus/internal/status/clusterdns"
	"github.com/isthmus-dns/isthmus/test/lib/fakekube"
	"github.com/isthmus-dns/isthmus/test/lib/freeport"
	"github.com/isthmus-dns/isthmus/test/lib/need"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// TestClusterDNS asks an agent through the CoreDNS of Kubernetes clusters, with the block of the installation and without it.
func TestClusterDNS(t *testing.T) {
	programs, err := filepath.Glob(filepath.Join(need.Path(t, "ISTHMUS_COREDNS", "coredns"), "[0-9]*"))
	require.NoError(t, err)
	require.NotEmpty(t, programs)
	agent := resolve(t, live(t, "west", ""))
	block, err := deploy.Stub.ReadFile("stub/global.corefile")
	require.NoError(t, err)
	for _, program := range programs {
		t.Run(filepath.Base(program), func(t *testing.T) {
			port, dir := freeport.Port(t), t.TempDir()
			resolv := filepath.Join(dir, "resolv.conf")
			require.NoError(t, os.WriteFile(resolv, []byte("search x.svc.cluster.local svc.cluster.local\nnameserver 127.0.0.1\n"), 0o600))
			start := func(blocks string) (stop func()) {
				corefile := filepath.Join(dir, "Corefile")
				require.NoError(t, os.WriteFile(corefile, []byte(blocks), 0o600))
				ctx, cancel := context.WithCancel(t.Context())
				coredns := exec.CommandContext(ctx, program, "-conf", corefile)
				require.NoError(t, coredns.Start())
				stop = func() {
					cancel()
					_ = coredns.Wait()
				}
				// CoreDNS opens its TCP port before the UDP port, which the checker uses.
				wait.For(t, func(try wait.Try) {
					_, err := mdns.Exchange(new(mdns.Msg).SetQuestion("example.", mdns.TypeA), "127.0.0.1:"+port)
					require.NoError(try, err)
				})
				return stop
			}
			// What a cluster forwards to, which does not know the zone.
			main := fmt.Sprintf(".:%s {\n bind 127.0.0.1\n cache 30\n template IN ANY . {\n rcode NXDOMAIN\n }\n}\n", port)
			ours := strings.NewReplacer("global:53 {", "global:"+port+" {\n bind 127.0.0.1", "10.96.0.53", agent.addr).Replace(string(block))
			checker := clusterdns.New(clusterdns.Config{
				Resolv: resolv, Port: port, Zones: []string{"global"}, Client: fakekube.New(),
				Namespace: "isthmus", Logger: slog.New(slog.DiscardHandler),
			})
			stop := start(main + ours)
			wait.For(t, func(try wait.Try) {
				require.Zero(try, checker.Look(t.Context()))
			}, "the agent may still be loading its table")
			stop()
			stop = start(main)
			defer stop()
			for wrong := range 3 {
				require.Equal(t, wrong+1, checker.Look(t.Context()))
			}
			require.Contains(t, checker.Findings()[0].Text, "does not forward to the agents (127.0.0.1 says NXDOMAIN)")
		})
	}
}
