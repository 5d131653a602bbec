package connect

import (
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/cmd/isthmus/internal/pki"
)

// planRelays runs the steps that decide about relays for the clusters a, b, c and edge, which have load balancers.
func planRelays(t *testing.T, o Options, change func(*fleet)) (*fleet, error) {
	o.Out = io.Discard
	if o.PKI == "" {
		o.PKI = pki.Dir(t.TempDir())
	}
	f := &fleet{Options: o}
	for _, name := range []string{"a", "b", "c", "edge"} {
		c, _ := fakeCluster(t, name)
		require.NoError(t, c.mergeValues(map[string]any{}, true))
		c.address, c.hasTunnelCert = name+".example:7946", true
		f.clusters = append(f.clusters, c)
	}
	if change != nil {
		change(f)
	}
	if err := f.choosePrivate(); err != nil {
		return nil, err
	}
	for _, c := range f.clusters {
		require.NoError(t, c.chooseTunnel())
	}
	if err := f.assignRelays(t.Context()); err != nil {
		return nil, err
	}
	return f, f.exchangeAddresses(t.Context())
}

func TestAssignRelays(t *testing.T) {
	edge := []string{"edge"}
	for name, tt := range map[string]struct {
		options Options
		change  func(*fleet)
		want    []string
	}{
		"the first two":     {Options{Private: edge}, nil, []string{"a=a.example:7947", "b=b.example:7947"}},
		"as named":          {Options{Private: edge, Relays: []string{"c", "a"}}, nil, []string{"c=c.example:443", "a=a.example:443"}},
		"a proxy":           {Options{Proxies: []string{"edge=http://squid.example:3128"}}, nil, []string{"a=a.example:443", "b=b.example:443"}},
		"an existing relay": {Options{Private: edge}, func(f *fleet) { f.clusters[2].set(true, "relay") }, []string{"c=c.example:7947"}},
		"node ports":        {Options{Private: edge, Relays: []string{"a"}}, func(f *fleet) { f.clusters[0].set(nodePort, "gossipService", "type") }, []string{"a"}},
		"a new address": {Options{}, func(f *fleet) {
			f.clusters[0].set(true, "relay")
			f.clusters[3].choose([]any{"a=old.example:7947"}, "via")
		}, []string{"a=a.example:7947"}},
		"the user's address": {Options{}, func(f *fleet) {
			f.clusters[0].set(true, "relay")
			f.clusters[3].set([]any{"a=vpn.example:1"}, "via")
		}, []string{"a=vpn.example:1"}},
	} {
		t.Run(name, func(t *testing.T) {
			f, err := planRelays(t, tt.options, tt.change)
			require.NoError(t, err)
			require.Equal(t, tt.want, f.clusters[3].via())
			require.Equal(t, []string{"b", "c"}, f.clusters[0].peerNames(), "a private cluster is no seed")
			for _, c := range f.clusters {
				_, err := c.render()
				require.NoError(t, err)
			}
		})
	}
}

func TestPrivateFlagErrors(t *testing.T) {
	for want, o := range map[string]Options{
		`--private: "egde" is not among the clusters`: {Private: []string{"egde"}},
		"--proxy: want CLUSTER=URL":                   {Proxies: []string{"http://u:se=cret@proxy.example"}},
		"--proxy edge: want an HTTP proxy":            {Proxies: []string{"edge=socks5://u:secret@proxy.example"}},
		"a can't be both private and a relay":         {Private: []string{"a"}, Relays: []string{"a"}},
		"a private cluster needs a relay":             {Private: []string{"a", "b", "c", "edge"}},
	} {
		_, err := planRelays(t, o, nil)
		require.ErrorContains(t, err, want)
		require.NotContains(t, err.Error(), "cret")
	}
}

func TestProxyPasswordGoesToSecret(t *testing.T) {
	f, err := planRelays(t, Options{Proxies: []string{"edge=http://me:p%40ss@proxy.example:3128"}}, nil)
	require.NoError(t, err)
	edge := f.clusters[3]
	secrets, err := decodeObjects(edge.secrets)
	require.NoError(t, err)
	password, _, _ := unstructured.NestedString(secrets[0].Object, "data", "password")
	require.Equal(t, "cEBzcw==", password)
	objects, err := edge.render()
	require.NoError(t, err)
	text, err := yaml.Marshal(objects)
	require.NoError(t, err)
	require.Contains(t, string(text), "--proxy=http://me@proxy.example:3128")
	require.NotContains(t, string(text), "p%40ss")
	require.NotContains(t, string(text), "LoadBalancer")
}

func TestPrivateInvitation(t *testing.T) {
	pkiDir := pki.Dir(filepath.Join(t.TempDir(), "pki"))
	require.NoError(t, pkiDir.Init("prod", false))
	save := func(o Options) {
		o.PKI = pkiDir
		f, err := planRelays(t, o, nil)
		require.NoError(t, err)
		require.NoError(t, f.saveMembers())
	}
	save(Options{})
	_, err := Invite(pkiDir, "partner", time.Hour, true)
	require.ErrorContains(t, err, "--private needs a relay")

	save(Options{Private: []string{"edge"}, Relays: []string{"b"}})
	text, err := Invite(pkiDir, "partner", time.Hour, true)
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "partner.yaml")
	require.NoError(t, os.WriteFile(file, text, 0o600))
	invitation, err := ReadInvitation(file)
	require.NoError(t, err)
	require.NotContains(t, invitation.Peers, "edge")
	f, err := planRelays(t, Options{Invitation: invitation}, func(f *fleet) { f.clusters = f.clusters[:1] })
	require.NoError(t, err)
	require.Equal(t, []string{"b=b.example:443"}, f.clusters[0].via())
}

// TestStoredSeedsAreNotTheUsers: a second run changes no seed, and repairs one that is stored twice.
func TestStoredSeedsAreNotTheUsers(t *testing.T) {
	const address = "192.0.2.1:7946"
	for _, peers := range []map[string]member{{"west": {Address: address}}, {"west": {Address: address}, address: {Address: address}}} {
		c, _ := fakeCluster(t, "east")
		c.peers = peers
		c.setSeeds()
		require.NoError(t, c.mergeValues(map[string]any{}, true))
		require.Equal(t, map[string]member{"west": {Address: address}}, c.peers)
	}
}
