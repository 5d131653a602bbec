package install

import (
	"encoding/base64"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
	"github.com/isthmus-dns/isthmus/internal/cli/install/values"
	"github.com/isthmus-dns/isthmus/internal/cli/pki"
)

// planRelays runs the steps that decide about relays for the clusters a, b, c and edge, which have load balancers.
func planRelays(t *testing.T, o Options, change func(*fleet)) (*fleet, error) {
	if o.Out == nil {
		o.Out = io.Discard
	}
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

// startFrom makes a cluster start from what it has stored, as the next command does.
func startFrom(t *testing.T, c *cluster, from stored) {
	object, err := from.configMap()
	require.NoError(t, err)
	data, _, _ := unstructured.NestedStringMap(object.Object, "data")
	require.NoError(t, c.restore(data))
	c.installed, c.seesPeers = true, true
}

func TestPrivateFlagErrors(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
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

func TestFlagErrorsHidePasswords(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	for _, o := range []Options{
		{Proxies: []string{"me:hunter2=@proxy.example"}},
		{Proxies: []string{"edge=http://me:hunter2#a@proxy.example"}},
		{Proxies: []string{"edge=http://me:hunter2%zz@proxy.example"}},
		{Proxies: []string{"edge=http://me:hunter2/a@proxy.example"}},
		{Private: []string{"edge=http://me:hunter2@proxy.example"}},
	} {
		_, err := planRelays(t, o, nil)
		require.Error(t, err)
		require.NotContains(t, err.Error(), "hunter2")
	}
}

func TestProxyPasswordInEnvironment(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	for value, want := range map[string]bool{
		"http://me:hunter2@proxy.example": true, "me:/hunter2#@proxy.example": true, "http://me@proxy.example:3128": false, "http://proxy.example:3128": false,
	} {
		var out strings.Builder
		c, _ := fakeCluster(t, "edge")
		values := map[string]any{"watcher": map[string]any{"extraEnv": []any{map[string]any{"name": "https_proxy", "value": value}}}}
		f := &fleet{Options: Options{Values: values, Out: &out}, clusters: []*cluster{c}}
		require.NoError(t, f.chooseValues(true))
		require.Equal(t, want, strings.Contains(out.String(), "use valueFrom.secretKeyRef"), value)
		require.NotContains(t, out.String(), "hunter2")
	}
}

func TestProxyPasswordGoesToSecret(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	f, err := planRelays(t, Options{Proxies: []string{"edge=http://me:p%40ss@proxy.example:3128"}}, nil)
	require.NoError(t, err)
	edge := f.clusters[3]
	secrets, err := kubeclient.DecodeObjects(edge.secrets)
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

// TestNewProxyPassword: the running Pods keep theirs until a new watcher has verified it.
func TestNewProxyPassword(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	last, inUse := newStored(), ""
	for _, step := range []struct{ password, want string }{
		{"one", "isthmus-proxy"}, {"one", "isthmus-proxy"}, {"two", "isthmus-proxy-2"}, {"two", "isthmus-proxy-2"}, {"one", "isthmus-proxy"},
	} {
		f, err := planRelays(t, Options{Proxies: []string{"edge=http://me:" + step.password + "@proxy.example:3128"}}, func(f *fleet) {
			startFrom(t, f.clusters[3], last)
			f.clusters[3].proxyPassword = inUse
		})
		require.NoError(t, err)
		edge := f.clusters[3]
		secrets, err := kubeclient.DecodeObjects(edge.secrets)
		require.NoError(t, err)
		require.Equal(t, step.want, secrets[0].GetName())
		require.Equal(t, step.want, edge.passwordSecret())
		last, inUse = edge.stored, step.password
	}
}

// TestProxyPasswordInValues: it goes to a Secret, and neither to the ConfigMap that stores the values nor to a message.
func TestProxyPasswordInValues(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	const withPassword = `url: "http://me:hunter%402@proxy.example:3128"`
	for name, tt := range map[string]struct{ stored, given, wantSecret string }{
		"first run":             {"", withPassword, "isthmus-proxy"},
		"new password":          {`url: "http://me@proxy.example:3128", passwordSecret: isthmus-proxy`, withPassword, "isthmus-proxy-2"},
		"in the stored values":  {withPassword, "", "isthmus-proxy"},
		"the user has a Secret": {`url: "http://me@proxy.example:3128", passwordSecret: mine`, withPassword, "mine"},
	} {
		t.Run(name, func(t *testing.T) {
			var out strings.Builder
			f, err := planRelays(t, Options{Out: &out}, func(f *fleet) {
				edge := f.clusters[3]
				require.NoError(t, edge.restore(map[string]string{"values.yaml": "{via: ['a=a.example:7947'], proxy: {" + tt.stored + "}}"}))
				given, err := values.Parse("values.yaml", []byte("proxy: {"+tt.given+"}"), "")
				require.NoError(t, err)
				require.NoError(t, edge.mergeValues(given, true))
			})
			require.NoError(t, err)
			require.Contains(t, out.String(), "Warning: the value proxy.url has a password")

			edge := f.clusters[3]
			require.NotContains(t, fmt.Sprint(edge.values, edge.previous.describePath(), out.String()), "hunter")
			require.Equal(t, "http://me@proxy.example:3128", edge.proxyURL())
			require.Equal(t, tt.wantSecret, edge.passwordSecret())
			isInSecret := strings.Contains(string(edge.secrets), base64.StdEncoding.EncodeToString([]byte("hunter@2")))
			require.Equal(t, tt.wantSecret != "mine", isInSecret)
		})
	}
}

func TestPrivateInvitation(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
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
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	const address = "192.0.2.1:7946"
	for _, peers := range []map[string]member{{"west": {Address: address}}, {"west": {Address: address}, address: {Address: address}}} {
		c, _ := fakeCluster(t, "east")
		c.peers = peers
		c.setSeeds()
		require.NoError(t, c.mergeValues(map[string]any{}, true))
		require.Equal(t, map[string]member{"west": {Address: address}}, c.peers)
	}
}

// TestPrivateClusterBecomesReachable: one command names the cluster and its relay, so the relay gets the same values.
func TestPrivateClusterBecomesReachable(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	west, edge := clusterWithFamilies(t, "west", ipv4), clusterWithFamilies(t, "edge", ipv4)
	pkiDir := pki.Dir(t.TempDir())
	_, err := connectFamilies(t, Options{PKI: pkiDir, Proxies: []string{"edge=http://192.0.2.9:8080"}}, west, edge)
	require.NoError(t, err)
	require.Empty(t, values.Seeds.Get(west.values))
	edge.proxy = nil // of that command

	var out strings.Builder
	f := &fleet{Options: Options{PKI: pkiDir, Out: &out}, clusters: []*cluster{west, edge}}
	require.NoError(t, yaml.Unmarshal([]byte("{via: [], proxy: null}"), &f.Values))
	require.NoError(t, f.prepare(true))
	require.NoError(t, runSteps(t.Context(), f.inTurn(f.findAddress), f.assignRelays, f.exchangeAddresses))

	require.Empty(t, edge.via())
	require.Empty(t, edge.proxyURL())
	require.Equal(t, loadBalancer, edge.serviceType())
	require.Equal(t, []string{"edge"}, west.peerNames())
	require.Equal(t, []string{"west"}, edge.peerNames())
	require.True(t, west.isRelay(), "other private clusters may need it")

	startFrom(t, west, west.stored)
	require.NoError(t, f.checkVersion(west))
	require.NotContains(t, out.String(), "dropping stored values")
}
