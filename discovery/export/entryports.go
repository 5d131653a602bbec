package export

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export/internal/size"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
)

// The ports in the record of a ServiceEntry are those that its endpoints listen on, because some clients connect to these directly.
// Where the ServiceEntry has another number, the record gets a second, translated port. The tunnel finds its target in
// discovery.Service.Pods, and a virtual IP in discovery.Port.Gateway, as they do for a Service.

// portMapping is a port of a ServiceEntry whose endpoints listen on another number.
type portMapping struct {
	number int64
	index  int // of the record's port for the endpoints' number
}

// translatePorts adds the translated ports to a complete record, and notes which clients can't use them.
func (in *serviceState) translatePorts(out *discovery.Service, r *report) {
	if in.entry == nil {
		return
	}

	for _, m := range in.entry.mappings {
		const onlyDirect = "port %d works only through the tunnel or a virtual IP. Clients that resolve the address of an endpoint or " +
			"gateway, as local ones do by default, must connect to port %d"
		target := out.Ports[m.index].Port
		found := finding.New(finding.PortMapped, onlyDirect, m.number, target)

		obstacle := in.translatePort(out, m)
		if obstacle != "" {
			found.Text = fmt.Sprintf("port %d is not translated, because %s. Clients must connect to port %d", m.number, obstacle, target)
		}

		const remedy = "set the port's number to %d, or let the endpoints listen on %d and remove the mapping"
		found.Remedy = fmt.Sprintf(remedy, target, m.number)
		r.notes.add(found.About(word(fmt.Sprint("number: ", m.number))))
	}
}

// translatePort adds one translated port, or returns why it can't.
func (in *serviceState) translatePort(out *discovery.Service, m portMapping) (obstacle string) {
	target := out.Ports[m.index]
	added := target
	added.Port = uint16(m.number)
	added.Name = fmt.Sprint(cmp.Or(target.Name, "port"), "-", m.number) // its beginning says whether it is HTTP

	isTaken := func(p discovery.Port) bool {
		return p.Name == added.Name || p.Port == added.Port && p.Protocol == added.Protocol
	}
	switch {
	case m.number < 1 || m.number > 65535:
		return "it is not a port number"
	case slices.ContainsFunc(out.Ports, isTaken):
		return "another port has its number or the name " + added.Name
	case discovery.ValidLabel(added.Name) != nil:
		return "its name is too long"
	case in.Opts.SharesNetwork: // older agents there would put it into SRV records
		return "clusters on the same network connect to the endpoints directly"
	}

	if !out.Tunnel {
		gatewayPorts := in.gatewayPorts(out, &target)
		if len(gatewayPorts) > 1 {
			return "its gateways listen on different ports"
		}

		// The added port must not be what gives the service a virtual IP: that ignores weights, and works only in Kubernetes.
		needsVirtualIP := len(gatewayPorts) == 1 && gatewayPorts[0] != target.Port
		if !needsVirtualIP {
			return "the service uses neither the tunnel nor a gateway on another port"
		}
		added.Gateway = gatewayPorts[0]
	}

	extended := withPort(out, added, m.index)
	if size.OfService(extended) > size.MaxRecord {
		return "its record has no space left"
	}
	*out = *extended
	return ""
}

// gatewayPorts returns the different numbers that a port has at the gateways of a record.
func (in *serviceState) gatewayPorts(out *discovery.Service, p *discovery.Port) (numbers []uint16) {
	for _, g := range cmp.Or(in.Cluster, &discovery.Cluster{}).GatewaysFor(out) {
		numbers = append(numbers, g.PortFor(p))
	}
	slices.Sort(numbers)
	return slices.Compact(numbers)
}

// withPort returns a copy of a record with another port, which has the same servers as the one at an index.
func withPort(s *discovery.Service, added discovery.Port, index int) *discovery.Service {
	extend := func(groups []discovery.PodGroup) (extended []discovery.PodGroup) {
		for _, g := range groups {
			extended = append(extended, discovery.PodGroup{Ports: append(slices.Clip(g.Ports), g.Ports[index]), Addrs: g.Addrs})
		}
		return extended
	}

	pods := s.Pods
	if pods == nil {
		all := discovery.PodGroup{Addrs: s.ServingEndpoints()}
		for _, p := range s.Ports {
			all.Ports = append(all.Ports, p.Port)
		}
		pods = &discovery.Pods{Groups: []discovery.PodGroup{all}}
	}

	out := *s
	out.Ports = append(slices.Clip(s.Ports), added)
	// It does not import, so the publisher keeps the list while it holds the record. Endpoints lack the targets of translated ports.
	out.Pods = &discovery.Pods{Groups: extend(pods.Groups), BesideClusterIP: true}
	out.Subsets = slices.Clone(s.Subsets)
	for i := range out.Subsets {
		out.Subsets[i].Groups = extend(out.Subsets[i].Groups)
	}
	return &out
}
