package conform

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// TestPackets sends each packet and expects the reply in the table: what RFC 8906 requires, or a deviation that the table explains.
func TestPackets(t *testing.T) {
	t.Parallel()
	a := serve(t, NewModel(), "")
	known := map[string]bool{}
	for _, p := range Packets() {
		require.False(t, known[p.Name], "%q is there twice", p.Name)
		known[p.Name] = true
		for _, network := range []string{"udp", "tcp"} {
			want := Replies[p.Name]
			if over, differs := OverTCP[p.Name]; differs && network == "tcp" {
				want = over
			}
			t.Run(p.Name+"/"+network, func(t *testing.T) {
				if want == "-" {
					require.NoError(t, Unanswered(network, a.DNS, p.Bytes))
					return
				}
				reply, err := Exchange(network, a.DNS, p.Bytes)
				require.NoError(t, err)
				require.Equal(t, want, Describe(reply))
			})
		}
	}
	for name := range Replies {
		require.True(t, known[name], "no packet is %q", name)
	}
	require.True(t, a.Agent.Running())
}
