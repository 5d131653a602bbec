package pki

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/gossip/trust"
)

func TestSecretsRefuseCAKeyInBundle(t *testing.T) {
	for name, file := range map[string]func(Dir) string{
		"CA":          Dir.CA,
		"certificate": func(f Dir) string { return f.Cert("west", trust.Agent) },
		"key":         func(f Dir) string { return f.Key("west", trust.Tunnel) },
	} {
		t.Run(name, func(t *testing.T) {
			f := newDir(t)
			key, err := os.ReadFile(f.CAKey())
			require.NoError(t, err)
			text, err := os.ReadFile(file(f))
			require.NoError(t, err)
			require.NoError(t, os.WriteFile(file(f), append(text, key...), 0o600))

			got, err := f.Secrets("west", "isthmus")
			require.ErrorContains(t, err, file(f)+" contains a private key that does not belong there")
			require.Empty(t, got)
		})
	}
}
