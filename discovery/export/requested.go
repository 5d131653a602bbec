package export

import (
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/publish"
)

// RequestedHosts is BuildHosts for a manifest whose cluster is unknown. It assumes that the zones admit all names, and that controllers
// will write a status. The records have no address, and no port to check.
func RequestedHosts(object metav1.Object, opts Options) (out HostResult) {
	unknown := func(Object) *Gateway { return nil }
	in := HostInput{Object: object, Gateway: unknown, ListenerSet: unknown, Opts: opts}
	b := &hostBuilder{HostInput: in, annotations: object.GetAnnotations()}
	e, ok := b.readEntrance()
	if !ok {
		return HostResult{Problems: b.problems}
	}

	b.entrance = e
	b.Publish = zonesFor(e.hosts)
	b.readSettings()

	route, isRoute := object.(*Route)
	wantsAll := strings.EqualFold(strings.TrimSpace(b.annotations[AnnotationPublish]), "true")
	if isRoute && wantsAll && len(e.hosts) == 0 && len(route.Parents()) > 0 {
		b.note("it has no hostnames, so it publishes those of its Gateway's listeners, which are not listed here")
		return HostResult{Problems: b.problems, Notes: b.notes}
	}

	for _, n := range b.readNames() {
		out.Hosts = append(out.Hosts, &discovery.Host{
			Name: n.name, Namespace: object.GetNamespace(), Object: e.kind + " " + object.GetName(), ServerName: n.host,
			Priority: b.priority, Weight: b.weight, Check: discovery.ServerCheck{Check: discovery.CheckTCP},
		})
	}
	out.Problems, out.Notes = b.problems, b.notes
	return out
}

// zonesFor returns zones that contain all the hosts.
func zonesFor(hosts []string) *publish.Config {
	c := &publish.Config{Zones: []publish.Zone{{Name: "ZONE"}}} // remedies name the first one as an example
	for _, host := range hosts {
		if c.ZoneOf(host) == nil {
			c.Zones = append(c.Zones, publish.Zone{Name: host[strings.LastIndexByte(host, '.')+1:]})
		}
	}
	return c
}
