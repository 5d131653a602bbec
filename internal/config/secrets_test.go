package config

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestProblemsHideSecrets(t *testing.T) {
	const (
		head    = "clusterset: prod\ncluster: west\nsource: {kubernetes: {}}\n"
		private = head + "tls: {cert: a, key: b, ca: c}\nvia: ['hub=a.example:1']\n"
		records = head + "publish:\n  zones:\n  - name: a.example\n    nameServers: [ns.example]\n    records: |\n      "
		badLine = "\n      www A 300"
	)
	for _, tt := range []struct{ name, text, want string }{
		{"proxy as one value", private + "proxy: http://u:hunter@a.example", "proxy: want fields: write proxy: {url: "},
		{"proxy as a password", private + "proxy: hunter", "proxy: want fields"},
		{"comma in a password", private + "proxy: {url: http://u:x,hunter,hunter@a.example}", "proxy: unknown field"},
		{"no space after a colon", private + "proxy: {url: 'http://u@a.example', password:hunter}", "proxy: unknown field"},
		{"password like an alias", private + "proxy:\n  password: *hunter", "unknown anchor"},
		{"proxy as a relay", head + "via: ['hub=u:hunter@a.example:1']", "via[0]: is invalid"},
		{"proxy as a seed", head + "gossip: {join: ['http://u:hunter@a.example:1']}", "gossip.join[0]: is invalid"},
		{"proxy in another field", head + "tunnel: http://u:hunter@a.example", "tunnel: is invalid"},
		{"key instead of its file", head + "tls:\n  cert: a\n  ca: c\n  key: |\n    -----BEGIN PRIVATE KEY-----\n    hunter\n", "tls.key: want a file name"},
		{"key in base64", head + "tls: {cert: a, ca: c, key: LS0tLS1CRUdJTihunter}", "tls.key: want a file name"},
		{"key file", "-----BEGIN PRIVATE KEY-----\nhunter\n-----END PRIVATE KEY-----\n", "want fields"},
		{"password in a zone", records + "www A https://u:hunter@a.example", "records: is invalid"},
		{"password with a slash in a zone", records + "www A https://u:hunter/x@a.example", "records: is invalid at line: 1,"},
		{"password without a scheme in a zone", records + "www A u:hunter@a.example", "records: is invalid at line: 1,"},
		{"password as the owner of a record", records + "u:hunter@b.example. A 192.0.2.1", "records: is invalid,"},
		{"DMARC without its type", records + "a A 192.0.2.1\n      _dmarc rua=mailto:hunter@a.example x", "is invalid at line: 2,"},
		{"key in a zone", records + "key TXT -----BEGIN\n      x hunter", "records: is invalid"},
		{"DMARC is no password", records + `_dmarc TXT "v=DMARC1; rua=mailto:x@a.example"` + badLine, `"300" at line: 2`},
		{"nor is TLS reporting", records + `_smtp._tls TXT "rua=https://a.example:8443/,mailto:x@a.example"` + badLine, `"300" at line: 2`},
		{"nor is a comment", records + "@ AAAA 2001:db8::1 ; ask x@a.example" + badLine, `"300" at line: 2`},
		{"password file", "hunter\n", "want fields"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			_, err := Parse("watcher.yaml", []byte(tt.text))
			require.ErrorContains(t, err, tt.want)
			require.NotContains(t, err.Error(), "hunter")
		})
	}
}
