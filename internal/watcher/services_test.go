package watcher

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// TestServicesWithoutKubernetes: the list in watcher.yaml is what agents know, also when it
// changes. The cluster stays the one that had manifests before.
func TestServicesWithoutKubernetes(t *testing.T) {
	t.Parallel()
	r := live(t, "west", "")
	r.until("the own part is there", func(try wait.Try) { require.NotNil(try, r.knows("west")) })
	uid := r.knows("west").UID
	r.stop()
	r.base = strings.Replace(r.base, "source: {manifests: {dir: manifests}}\n", "", 1)
	list := func(services string) { r.write(r.base + r.gossiping() + "services: [" + services + "]\n") }
	endpoints := func(name discovery.Key) (out []string) {
		if entry := r.agent.Table().Lookup(name); entry != nil {
			for _, e := range entry.Candidate("west").Endpoints {
				out = append(out, e.Addr.String())
			}
		}
		return out
	}
	has := func(name discovery.Key, want ...string) {
		t.Helper()
		r.until(string(name), func(try wait.Try) { require.Equal(try, want, endpoints(name)) })
	}
	const billing, names = "{name: billing.shop, port: 9000, addresses: [192.0.2.20, 192.0.2.21]}", "{name: names.infra, port: 53, addresses: [192.0.2.22]}"
	list(billing)
	r.start()
	has("billing.shop", "192.0.2.20", "192.0.2.21")
	require.Equal(t, uid, r.knows("west").UID)

	require.Error(t, r.source.Confirm(t.Context(), []discovery.Key{"billing.shop"}, nil), "it is still there")
	list(names + ", " + strings.Replace(billing, ", 192.0.2.21", "", 1))
	has("names.infra", "192.0.2.22")
	has("billing.shop", "192.0.2.20")
	list(names)
	has("billing.shop")
	require.NoError(t, r.source.Confirm(t.Context(), []discovery.Key{"billing.shop"}, nil))
	require.Equal(t, []string{"192.0.2.22"}, endpoints("names.infra"))
}

// TestListedServicesAreNoTenants: the administrator writes watcher.yaml, so the rules for tenants' endpoints do not apply.
func TestListedServicesAreNoTenants(t *testing.T) {
	t.Parallel()
	r := live(t, "west", "")
	r.stop()
	r.base = strings.Replace(r.base, "source: {manifests: {dir: manifests}}\n", "", 1)
	r.write(r.base + r.gossiping() + "security: {isolateNamespaces: true}\nservices: [{name: billing.shop, port: 9000, addresses: [192.0.2.20]}]\n")
	r.start()
	r.until("the service is published", func(try wait.Try) { require.NotNil(try, r.agent.Table().Lookup("billing.shop")) })
}
