package isthmus_test

import (
	"os"
	"strings"
	"testing"

	"github.com/coredns/caddy"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/plugin/isthmus"
)

// certificates makes the files that tls names, in a directory of its own, and goes there.
func certificates(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, name := range []string{"agent.crt", "agent.key", "ca.crt"} {
		require.NoError(t, os.WriteFile(name, nil, 0o600))
	}
}

// The stanza says which link it needs. Stanzas that say the same share one.
func TestParseLink(t *testing.T) {
	certificates(t)
	host, err := os.Hostname()
	require.NoError(t, err)
	_, opened := start(t, demo(t), `global:0 {
	bind 127.0.0.1
	isthmus {
		watcher west-b.example:2 west-a.example:1
		watcher [2001:db8::1]:7000 2001:db8::2 west-a.example:1
		tls agent.crt agent.key ca.crt
		clusterset prod
		locality us-west1/us-west1-a/rack-7
		node n1
		snapshot snap
		ttl 30
		fallthrough shop.example
	}
}
shop.example:0 {
	bind 127.0.0.1
	root /data
	isthmus {
		watcher 192.0.2.1
		insecure
		snapshot snap
	}
}
clusterset.local:0 {
	bind 127.0.0.1
	root /data
	isthmus {
		insecure
		watcher 192.0.2.1:7946
		snapshot /data/snap
		mcs clusterset.local
	}
}
`)
	require.Equal(t, []string{
		"{watchers:[2001:db8::1]:7000 [2001:db8::2]:7946 west-a.example:1 west-b.example:2 cert:agent.crt key:agent.key ca:ca.crt " +
			"insecure:false clusterset:prod snapshot:snap node:n1 isPublished:false}",
		"{watchers:192.0.2.1:7946 cert: key: ca: insecure:true clusterset: snapshot:/data/snap node:" + host + " isPublished:false}",
	}, opened.Configs())
}

// By default the zones are those of the server block. A CIDR may stand for several.
func TestParseZones(t *testing.T) {
	for text, want := range map[string][]string{
		".:0 {\n isthmus {":                                          {"global."},
		".:0 {\n isthmus {\n mcs clusterset.local":                   {"clusterset.local.", "global."},
		"b.example:0 a.example:0 {\n isthmus {":                      {"a.example.", "b.example."},
		".:0 {\n isthmus Z.example a.example 2001:db8::/31 {":        {"8.b.d.0.1.0.0.2.ip6.arpa.", "9.b.d.0.1.0.0.2.ip6.arpa.", "a.example.", "z.example."},
		"clusterset.local:0 {\n isthmus {\n mcs clusterset.local":    {"clusterset.local."},
		"10.0.0.0/8:0 global:0 {\n isthmus {\n mcs Clusterset.local": {"10.in-addr.arpa.", "clusterset.local.", "global."},
	} {
		t.Run(text, func(t *testing.T) {
			start(t, demo(t), strings.Replace(text, "{\n", "{\n bind 127.0.0.1\n zones\n", 1)+"\n watcher a\n insecure\n }\n}")
			require.Equal(t, want, zonesOfStanza())
		})
	}
}

// Each error is one line with the line of the Corefile and what to do.
func TestParseErrors(t *testing.T) {
	certificates(t)
	isthmus.Connect(t, demo(t), nil)
	long := strings.Repeat("x", 300)
	tests := []struct{ name, in, want string }{
		{"nothing", "isthmus", ":2 - Error during parsing: watcher is missing"},
		{"no tls", "isthmus {\n watcher a\n}", "tls is missing"},
		{"both", "isthmus {\n watcher a\n insecure\n tls agent.crt agent.key ca.crt\n}", "are mutually exclusive"},
		{"typo", "isthmus {\n watcher a\n\n localty x\n}", `:5 - Error during parsing: unknown property "localty", did you mean "locality"?`},
		{"nothing like it", "isthmus {\n zzzzzz\n}", `unknown property "zzzzzz", want one of clusterset, fallthrough, insecure, locality, mcs, node, published, snapshot, tls, ttl, watcher`},
		{"very long", "isthmus {\n " + long + "\n}", "want one of"},
		{"twice", "isthmus {\n watcher a\n insecure\n}\nisthmus {\n}", "once per Server Block"},
		{"the root", "isthmus . {\n watcher a\n insecure\n}", ":2 - Error during parsing: the root"},
		{"bad zone", "isthmus a..b {\n}", `zone "a..b" is not a domain name`},
		{"long zone", "isthmus " + strings.Repeat("x234567890123456789012345678901234567890123456789.", 4) + strings.Repeat("y", 46) + " {\n}", "is too long for its SOA record"},
		{"mcs without zone", "isthmus {\n watcher a\n insecure\n mcs\n}", ":5"},
		{"mcs at the root", "isthmus {\n mcs .\n}", `mcs zone "."`},
		{"mcs with a CIDR", "isthmus {\n mcs 10.0.0.0/8\n}", `mcs zone "10.0.0.0/8": want a domain such as clusterset.local`},
		{"bad mcs zone", "isthmus {\n mcs a..b\n}", `zone "a..b" is not a domain name`},
		{"a zone of part of an octet", "isthmus global 0/25.2.0.192.in-addr.arpa {\n watcher a\n insecure\n}", "is not an address or prefix"},
		{"only reverse zones", "isthmus 10.0.0.0/8 {\n watcher a\n insecure\n}", "reverse zone 10.in-addr.arpa. needs a forward zone for its PTR records"},
		{"reverse and MCS zones", "isthmus 10.0.0.0/8 {\n watcher a\n insecure\n mcs clusterset.local\n}", "needs a forward zone for its PTR records"},
		{"watcher without address", "isthmus {\n watcher\n}", ":3"},
		{"watcher with a bad port", "isthmus {\n watcher a:0\n}", `:3 - Error during parsing: watcher "a:0"`},
		{"watcher without host", "isthmus {\n watcher :1\n}", "host is not a name"},
		{"watcher URL", "isthmus {\n watcher https://a:1\n}", `want host[:port]`},
		{"too many watchers", "isthmus {\n watcher a b c d e f g h i j k l m n o p q r s\n}", "at most 16"},
		{"tls with two files", "isthmus {\n tls a b\n}", ":3"},
		{"no such file", "isthmus {\n watcher a\n tls agent.crt missing.key ca.crt\n}", ":4 - Error during parsing: tls: open missing.key"},
		{"bad clusterset", "isthmus {\n clusterset Prod\n}", `clusterset "Prod" is not a lower-case DNS label`},
		{"bad locality", "isthmus {\n locality a//b\n}", `:3 - Error during parsing: locality "a//b"`},
		{"two localities", "isthmus {\n locality a b\n}", ":3"},
		{"long node", "isthmus {\n node " + long + "\n}", "at most 253"},
		{"snapshot without directory", "isthmus {\n snapshot\n}", ":3"},
		{"negative ttl", "isthmus {\n ttl -1\n}", `ttl "-1": want 0 to 3600 seconds`},
		{"large ttl", "isthmus {\n ttl 3601\n}", "want 0 to 3600"},
		{"two ttls", "isthmus {\n watcher a\n ttl 5\n ttl 6\n}", ":5 - Error during parsing: ttl is specified twice: remove one"},
		{"published with fallthrough", "isthmus {\n watcher a\n insecure\n published\n fallthrough\n}", "fallthrough has no effect with published"},
		{"zone file at the root", "isthmus {\n watcher a\n insecure\n published ca.crt\n}", "needs exactly one zone"},
		{"no zone file", "isthmus a.example {\n watcher a\n insecure\n published missing\n}", "specify a readable zone file"},
		{"insecure with an argument", "isthmus {\n insecure yes\n}", ":3"},
	}
	for _, tc := range tests {
		t.Run(tc.name, func(t *testing.T) {
			_, err := caddy.Start(corefile(".:0 {\n" + tc.in + "\n}\n"))
			require.ErrorContains(t, err, tc.want)
			require.ErrorContains(t, err, "plugin/isthmus: Corefile:")
			require.NotContains(t, err.Error(), "\n")
		})
	}
}

func TestZoneFilesShareOneBudget(t *testing.T) {
	t.Chdir(t.TempDir())
	fiveMB := "$GENERATE 1-2000 h$ TXT" + strings.Repeat(" "+strings.Repeat("a", 250), 10)
	require.NoError(t, os.WriteFile("zone", []byte(fiveMB), 0o600))

	const block = ".example:0 {\n isthmus {\n watcher a\n insecure\n clusterset prod\n published zone\n }\n}\n"
	validate := func(text string) error { return caddy.ValidateAndExecuteDirectives(corefile(text), nil, true) }
	require.ErrorContains(t, validate("a"+block+"b"+block), "exceeds 8 MiB of records in all zones")
	require.NoError(t, validate("a"+block), "the next Corefile has a new budget")
}
