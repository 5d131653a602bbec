package install

import (
	"context"
	"errors"
	"maps"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/internal/cli/install/values"
)

// stateConfigMap stores what the next run needs.
const stateConfigMap = "isthmus-values"

// stored is the content of stateConfigMap.
type stored struct {
	values     map[string]any    // of the chart
	chosen     map[string]any    // the values that connect detected instead of the user setting them; it may change them
	cliVersion string            // the version of isthmus that connected the cluster. Stored data: 335541a has left it ""
	address    string            // of the cluster's watchers, for other clusters
	peers      map[string]member // remote clusters by name
	noTunnel   bool              // it was connected with --no-tunnel, which clusters that join it inherit
}

func newStored() stored {
	return stored{values: map[string]any{}, chosen: map[string]any{}, peers: map[string]member{}}
}

// restore loads the ConfigMap's data into both the desired and the previous state.
func (c *cluster) restore(data map[string]string) error {
	return errors.Join(c.read(data), c.previous.read(data))
}

func (s *stored) read(data map[string]string) error {
	*s = newStored()
	s.address, s.cliVersion = data["address"], data["version"]
	addresses, callers := map[string]string{}, map[string][]string{}
	var problems []error
	for name, to := range map[string]any{"values.yaml": &s.values, "chosen.yaml": &s.chosen, "peers.yaml": &addresses, "callers.yaml": &callers} {
		if text := data[name]; text != "" { // Stored data: 335541a wrote only values.yaml and peers.yaml.
			problems = append(problems, yaml.Unmarshal([]byte(text), to))
		}
	}
	for name, address := range addresses {
		s.peers[name] = member{Address: address, Callers: callers[name]}
	}
	for name, ranges := range callers {
		s.peers[name] = member{Address: addresses[name], Callers: ranges}
	}
	if _, found := data["chosen.yaml"]; !found {
		s.chosen = legacyChoices(s.values)
	}

	// Stored data: the tunnel and the permissions may be in chosen.yaml alone. That file may also have a section `security`, which
	// the user has not written, so the defaults apply instead.
	if !values.Tunnel.IsSet(s.values) {
		values.Tunnel.Copy(s.values, s.chosen)
	}
	for _, p := range permissions {
		if !p.IsSet(s.values) {
			p.Copy(s.values, s.chosen)
		}
		p.Delete(s.chosen)
	}

	s.noTunnel = data["noTunnel"] == "true" && !s.hasTunnel() // the user may have edited the values
	s.stripPartners()
	return errors.Join(problems...)
}

// legacyChoices infers the choices of a ConfigMap without chosen.yaml. Stored data: 335541a chose node ports if no load balancer
// appeared within 30 s, and did not record that. Users who request node ports usually set a port number.
func legacyChoices(all map[string]any) map[string]any {
	chosen := map[string]any{}
	if values.ServiceType.Get(all) != nodePort || values.NodePort.IsSet(all) {
		return chosen
	}
	values.ServiceType.Copy(chosen, all)
	if values.ExposeMode.Get(all) == "nodePort" {
		values.Expose.Copy(chosen, all)
	}
	return chosen
}

// configMap returns the ConfigMap.
func (s *stored) configMap() (*unstructured.Unstructured, error) {
	addresses, callers := map[string]string{}, map[string][]string{}
	for name, peer := range s.peers {
		if peer.Address != "" {
			addresses[name] = peer.Address
		}
		if len(peer.Callers) > 0 {
			callers[name] = peer.Callers
		}
	}

	data := map[string]any{"address": s.address, "version": s.cliVersion}
	if s.noTunnel {
		data["noTunnel"] = "true"
	}
	parts := map[string]any{"values.yaml": s.withPartners(), "chosen.yaml": s.chosen, "peers.yaml": addresses, "callers.yaml": callers}
	for name, part := range parts {
		text, err := yaml.Marshal(part)
		if err != nil {
			return nil, err
		}
		data[name] = string(text)
	}
	return &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "v1", "kind": "ConfigMap", "data": data,
		"metadata": map[string]any{"name": stateConfigMap, "namespace": namespace, "labels": map[string]any{"app.kubernetes.io/part-of": "isthmus"}},
	}}, nil
}

// saveState writes the ConfigMap. While expose is undecided, it keeps the previous run's value, in case this run is interrupted.
func (c *cluster) saveState(ctx context.Context) error {
	s := c.stored
	if values.Expose.IsSet(c.previous.values) && !values.Expose.IsSet(s.values) {
		s.values, s.chosen = maps.Clone(s.values), maps.Clone(s.chosen)
		values.Expose.Copy(s.values, c.previous.values)
		values.Expose.Copy(s.chosen, c.previous.values)
	}
	object, err := s.configMap()
	if err != nil {
		return err
	}
	return c.Apply(ctx, object)
}

// choose sets a value and records that connect, not the user, chose it.
func choose[T any](c *cluster, key values.Key[T], value T) {
	key.Set(c.values, value)
	key.Set(c.chosen, value)
}

func (s *stored) serviceType() string    { return values.ServiceType.Get(s.values) }
func (s *stored) hasTunnel() bool        { return values.TunnelEnabled.Get(s.values) }
func (s *stored) exposesByTunnel() bool  { return values.ExposeMode.Get(s.values) == tunnel }
func (s *stored) isRelay() bool          { return values.Relay.Get(s.values) }
func (s *stored) via() []string          { return values.Via.Get(s.values) }
func (s *stored) proxyURL() string       { return values.ProxyURL.Get(s.values) }
func (s *stored) passwordSecret() string { return values.ProxySecret.Get(s.values) }

// hasForwarder reports whether the chart's controller maintains the forwarding instead of connect.
func (s *stored) hasForwarder() bool { return values.DNSForwarding.Get(s.values) }
