package status

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/probe"
	"github.com/isthmus-dns/isthmus/gossip/part"
)

func exportFindings(texts map[string][]string) map[string][]Reason {
	reasons := map[string][]Reason{}
	for name, all := range texts {
		for _, text := range all {
			reasons[name] = append(reasons[name], ClassifyExportFinding(text))
		}
	}
	return reasons
}

func TestClassifyMessages(t *testing.T) {
	noGateway := (&discovery.Cluster{Name: "west"}).AccessTo(newService("shop", "web", 1)).Problem
	const terminating = `services "web" is forbidden: unable to create new content in namespace shop because it is being terminated`
	for _, tt := range []struct {
		got  Reason
		want Cause
	}{
		{ClassifySyncError(fmt.Errorf("cluster east: %w", part.ErrLayout).Error()), CauseNewerFormat},
		{ClassifySyncError("i/o timeout"), CauseOther},
		{ClassifyExportFinding(noGateway), CauseNoGateway},
		{ClassifyExportFinding(export.NoEndpoint + ": write an EndpointSlice"), CauseNoEndpoint},
		{ClassifyExportFinding("invalid weight"), CauseOther},
		{ClassifyWriteError(terminating), CauseNamespaceTerminating},
		{ClassifyWriteError("exceeded quota"), CauseOther},
		{ClassifyRefusal("its certificate expired on 2026-12-24"), CauseOther},
		{ClassifySeedError("connection refused"), CauseOther},
	} {
		require.Equal(t, tt.want, tt.got.Cause, tt.got.Text)
	}
}

// TestClassifyUnexportedMessages reads messages that have no exported constant from their producers' source code.
func TestClassifyUnexportedMessages(t *testing.T) {
	for _, tt := range []struct {
		dir      string
		message  string // finds the format string by the code around it
		classify func(string) Reason
		want     Cause
	}{
		{"gossip/transport", `Sprintf\("([^"]+)", \w+\.Cert\.NotBefore`, ClassifyRefusal, CauseClock},
		{"gossip/transport", `Sprintf\("([^"]+)", \w+\.Cert\.NotAfter`, ClassifyRefusal, CauseOther},
		{"gossip/transport", `Errorf\("([^"]+%w[^"]+%q[^"]+%q[^"]*)"`, ClassifySeedError, CauseCertificate},
		{"discovery/export", `\("([^"]+trustedNamespaces[^"]*)", \w+, namespace\)`, ClassifyExportFinding, CauseIsolation},
	} {
		files, err := filepath.Glob(filepath.Join("../..", tt.dir, "*.go"))
		require.NoError(t, err)
		var source []byte
		for _, file := range files {
			if !strings.HasSuffix(file, "_test.go") {
				text, err := os.ReadFile(file)
				require.NoError(t, err)
				source = append(source, text...)
			}
		}
		match := regexp.MustCompile(tt.message).FindSubmatch(source)
		require.NotNil(t, match, "%s has no message that matches %s", tt.dir, tt.message)
		require.Equal(t, tt.want, tt.classify(string(match[1])).Cause, string(match[1]))
	}
}

// TestTunnelRemedy takes the errors from real health checks.
func TestTunnelRemedy(t *testing.T) {
	for want, serve := range map[string]func(net.Conn){
		"MTU":            func(c net.Conn) { _, _ = io.Copy(io.Discard, c) },
		"PROXY protocol": func(c net.Conn) { _ = c.Close() },
		"tunnel Pods":    nil,
		"source ports":   nil,
	} {
		synctest.Test(t, func(t *testing.T) {
			prober, err := probe.New(probe.Config{Dial: func(ctx context.Context, _ netip.AddrPort) (net.Conn, error) {
				if want == "source ports" { // a NAT drops the SYN
					<-ctx.Done()
					return nil, ctx.Err()
				}
				if serve == nil {
					return nil, syscall.ECONNREFUSED
				}
				client, server := net.Pipe()
				go serve(server)
				return client, nil
			}})
			require.NoError(t, err)
			target := probe.Target{Cluster: "east", Addr: netip.MustParseAddr("192.0.2.5"), Port: 7947, Check: discovery.CheckTLS, Tunnel: true}
			prober.SetTargets([]probe.Target{target})
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			require.NoError(t, prober.Run(ctx))
			require.Contains(t, tunnelRemedy([]Reason{ClassifyCheckError(prober.Snapshot().State(target).Error)}, true), want)
		})
	}
}
