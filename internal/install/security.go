package install

import (
	"errors"
	"maps"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

// New clusters get the strict settings of `security`. They are chosen once, in the first run, so an upgrade changes no route.

const (
	security          = "security"
	requireTunnel     = "requireTunnel"
	isolateNamespaces = "isolateNamespaces"
	checkLocalClients = "checkLocalClients"
	closeDenied       = "closeDenied"
)

// securitySection returns the `security` mapping of the values or choices, nil if there is none.
func securitySection(values map[string]any) map[string]any {
	settings, _ := values[security].(map[string]any)
	return settings
}

// chooseSecurity gives a new cluster the strict settings that the user has not given. It precedes the first write, after which
// an interrupted run finds the cluster installed.
func (f *fleet) chooseSecurity(c *cluster) error {
	for _, name := range []string{requireTunnel, isolateNamespaces, checkLocalClients, closeDenied} {
		if before, chosen := securitySection(c.chosen)[name]; chosen {
			c.set(before, security, name) // `security: null` removes only the user's own
		} else if !c.installed && securitySection(c.values)[name] == nil {
			c.choose(true, security, name)
		}
	}
	if _, chosen := securitySection(c.chosen)[requireTunnel]; chosen && f.Values["expose"] == tunnel {
		c.choose(true, security, requireTunnel)
	}
	c.limitRequireTunnel()
	if securitySection(c.values)[requireTunnel] == true && !c.hasTunnel() {
		return errors.New("security.requireTunnel needs a tunnel, and this cluster gets none: set it to false, or enable the tunnel")
	}
	return nil
}

// limitRequireTunnel turns off a requireTunnel that connect has chosen if there is no tunnel, or if it would override another `expose`.
func (c *cluster) limitRequireTunnel() {
	expose := c.values["expose"]
	if securitySection(c.chosen)[requireTunnel] == true && (!c.hasTunnel() || expose != nil && expose != tunnel) {
		c.choose(false, security, requireTunnel)
	}
}

// finalizeExpose adjusts requireTunnel once `expose` is known, and reports how Services are exposed.
func (f *fleet) finalizeExpose(c *cluster) {
	c.limitRequireTunnel()
	if securitySection(c.values)[requireTunnel] == true {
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
	for name := range securitySection(given) {
		delete(securitySection(s.chosen), name)
	}
}

// omitChosenSecurity removes the settings that connect has chosen from a shallow copy of the values.
func (s *stored) omitChosenSecurity(values map[string]any) {
	given := maps.Clone(securitySection(values))
	maps.DeleteFunc(given, func(name string, _ any) bool { return securitySection(s.chosen)[name] != nil })
	if values[security] = given; len(given) == 0 {
		delete(values, security)
	}
}

// restoreSecurity undoes omitChosenSecurity. A setting that the user has written into the ConfigMap since is the user's own.
func (s *stored) restoreSecurity() {
	s.releaseSecurity(s.values)
	for name, value := range securitySection(s.chosen) {
		_ = unstructured.SetNestedField(s.values, value, security, name) // if security is no mapping, the chart's schema says so
	}
}

// podIdentity is the chart value that lets watchers read Pods.
const podIdentity = "podIdentity"

// choosePodIdentity enables podIdentity unless the user has disabled it. Unlike the strict settings, it refuses no client, so existing
// clusters get it too.
func (f *fleet) choosePodIdentity(c *cluster) {
	if c.values[podIdentity] != nil {
		return
	}
	c.set(true, podIdentity)
	if c.previous.values[podIdentity] != true {
		f.report(c, "watchers get permission to list and watch Pods, to identify clients. To withhold it, set podIdentity: false in --values")
	}
}
