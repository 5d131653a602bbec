package install

import (
	"errors"
	"maps"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/isthmus-dns/isthmus/internal/install/values"
)

// New clusters get the strict settings of `security`. They are chosen once, in the first run, so an upgrade changes no route.

// chooseSecurity gives a new cluster the strict settings that the user has not given. It precedes the first write, after which
// an interrupted run finds the cluster installed.
func (f *fleet) chooseSecurity(c *cluster) error {
	for _, key := range []values.Key[bool]{values.RequireTunnel, values.IsolateNamespaces, values.CheckLocalClients, values.CloseDenied} {
		if key.Has(c.chosen) {
			key.Copy(c.values, c.chosen) // `security: null` removes only the user's own
		} else if !c.installed && !key.IsSet(c.values) {
			choose(c, key, true)
		}
	}
	if values.RequireTunnel.Has(c.chosen) && values.ExposeMode.Get(f.Values) == tunnel {
		choose(c, values.RequireTunnel, true)
	}
	c.limitRequireTunnel()
	if values.RequireTunnel.Get(c.values) && !c.hasTunnel() {
		return errors.New("security.requireTunnel needs a tunnel, and this cluster gets none: set it to false, or enable the tunnel")
	}
	return nil
}

// limitRequireTunnel turns off a requireTunnel that connect has chosen if there is no tunnel, or if it would override another `expose`.
func (c *cluster) limitRequireTunnel() {
	if values.RequireTunnel.Get(c.chosen) && (!c.hasTunnel() || values.Expose.IsSet(c.values) && !c.exposesByTunnel()) {
		choose(c, values.RequireTunnel, false)
	}
}

// finalizeExpose adjusts requireTunnel once `expose` is known, and reports how Services are exposed.
func (f *fleet) finalizeExpose(c *cluster) {
	c.limitRequireTunnel()
	if values.RequireTunnel.Get(c.values) {
		f.report(c, "exported Services use the tunnel, unless isthmus.dev/gateway overrides it. Only clusters of this clusterset that have a tunnel can connect")
		return
	}
	f.report(c, "exported Services without a gateway get %s", c.describeExpose())
	if c.hasTunnel() {
		f.report(c, "traffic through gateways, node ports and load balancers is not encrypted: security.requireTunnel is off")
	} else {
		f.report(c, "has no tunnel, so traffic to and from it is not encrypted")
	}
}

// releaseSecurity makes the settings that the user gives now the user's own.
func (s *stored) releaseSecurity(given map[string]any) {
	for name := range values.Security.Get(given) {
		delete(values.Security.Get(s.chosen), name)
	}
}

// omitChosenSecurity removes the settings that connect has chosen from a shallow copy of the values.
func (s *stored) omitChosenSecurity(all map[string]any) {
	given := maps.Clone(values.Security.Get(all))
	maps.DeleteFunc(given, func(name string, _ any) bool { return values.Security.Get(s.chosen)[name] != nil })
	if values.Security.Set(all, given); len(given) == 0 {
		values.Security.Delete(all)
	}
}

// restoreSecurity undoes omitChosenSecurity. A setting that the user has written into the ConfigMap since is the user's own.
func (s *stored) restoreSecurity() {
	s.releaseSecurity(s.values)
	for name, value := range values.Security.Get(s.chosen) {
		_ = unstructured.SetNestedField(s.values, value, string(values.Security), name) // if security is no mapping, the chart's schema says so
	}
}

// choosePodIdentity enables podIdentity unless the user has disabled it. Unlike the strict settings, it refuses no client, so existing
// clusters get it too.
func (f *fleet) choosePodIdentity(c *cluster) {
	if values.PodIdentity.IsSet(c.values) {
		return
	}
	values.PodIdentity.Set(c.values, true)
	if !values.PodIdentity.Get(c.previous.values) {
		f.report(c, "watchers get permission to list and watch Pods, to identify clients. To withhold it, set podIdentity: false in --values")
	}
}
