package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCheckCorefileWarnings(t *testing.T) {
	s := newSite(t)
	valid := fmt.Sprintf("global {\n root pki\n isthmus {\n  watcher 127.0.0.1:%s\n  tls west-agent.crt west-agent.key ca.crt\n }\n}\n",
		s.gossip)
	const wildcard = `warning: the zone "*.global" matches no service, because zones have no wildcards: write "global"`

	for _, tt := range []struct{ name, from, to, want string }{
		{"valid", "", "", ""},
		{"wildcard block", "global", "*.global", "Corefile:3: " + wildcard},
		{"wildcard block with a port", "global", "dns://*.global.:1053", "Corefile:3: " + wildcard},
		{"wildcard stanza", "isthmus", "isthmus *.global", "Corefile:3: " + wildcard},
		{"wildcard forwarding", valid, "*.global {\n forward . 127.0.0.1\n}\n", "Corefile:2: " + wildcard},
		{"unrelated wildcard", valid, "*.example.com {\n forward . 127.0.0.1\n}\n", ""},
		{"remote certificate", "west-", "east-", "Corefile:5: warning: pki/east-agent.crt is for the cluster east of prod, but"},
		{"HTTP port", s.gossip, s.http, "HTTP port, but agents connect to that of gossip.listen: write 127.0.0.1:" + s.gossip},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s.write(t, "Corefile", strings.ReplaceAll(valid, tt.from, tt.to))
			code, stdout, stderr := run(t, s.dir, "check", "-c", "watcher.yaml", "--conf", "Corefile")
			require.Zero(t, code, stderr)

			if tt.want == "" {
				require.NotContains(t, stdout, "warning")
				return
			}
			require.Contains(t, stdout, tt.want)
			require.Equal(t, 1, strings.Count(stdout, "warning"), stdout)
		})
	}
}
