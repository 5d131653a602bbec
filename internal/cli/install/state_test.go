package install

import (
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/cli/install/values"
	"github.com/isthmus-dns/isthmus/internal/cli/pki"
)

// TestStoredTunnel: the next run finds the tunnel again, and still knows which of its values connect has chosen.
func TestStoredTunnel(t *testing.T) {
	for _, tt := range []struct {
		name   string
		given  map[string]any
		stored string // in values.yaml
	}{
		{"chosen", nil, "mcs: true\ntunnel:\n  enabled: true\n"},
		{"with the user's address", map[string]any{"advertise": "lb.example.net:7947"}, "mcs: true\ntunnel:\n  advertise: lb.example.net:7947\n  enabled: true\n"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newStored()
			s.set(true, "mcs")
			if tt.given != nil {
				s.set(tt.given, "tunnel")
			}
			s.choose(true, "tunnel", "enabled")
			object, err := s.configMap()
			require.NoError(t, err)
			data := map[string]string{}
			for name, text := range object.Object["data"].(map[string]any) {
				data[name] = text.(string)
			}
			require.Equal(t, tt.stored, data["values.yaml"])
			again := newStored()
			require.NoError(t, again.read(data))
			require.Equal(t, s, again)
		})
	}
}

func (s *stored) set(value any, path ...string) {
	values.Key[any](strings.Join(path, ".")).Set(s.values, value)
}

func (s *stored) choose(value any, path ...string) {
	s.set(value, path...)
	values.Key[any](strings.Join(path, ".")).Set(s.chosen, value)
}

// TestNullSections: a section that --values removes does not keep connect from choosing values in it.
func TestNullSections(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	for _, text := range []string{"security: null", "image: null"} {
		_, objects := reconnect(t, io.Discard, pki.Dir(t.TempDir()), nil, text)
		require.True(t, watcherConfigOf(t, objects).Security.IsolateNamespaces, text)
	}
}
