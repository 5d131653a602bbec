package virtual

import (
	"path"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
	"github.com/isthmus-dns/isthmus/internal/routing/shareip"
)

// demand decides which services need a virtual IP.
type demand struct {
	*World
	closedPorts map[string]string // gateway ports that are down, by cluster
}

// wants reports whether a service should have a virtual IP. It keeps one that it has until no remote cluster exports it, because
// clients may have cached the address.
func (d demand) wants(e *discovery.Entry, has bool) bool {
	switch {
	case d.Viewer.VirtualIPs == discovery.VirtualIPsNever:
		return false
	case d.isPerRequest(e):
		return true
	case d.Loopback:
		return d.needsTunnel(e)
	case d.Viewer.VirtualIPs == discovery.VirtualIPsAlways:
		return true
	}
	remote := len(e.Candidates) > 1 || e.Candidates[0].Cluster != d.Viewer.Cluster
	return remote && (has || d.needsTunnel(e) || Needed(d.Viewer, *d.Table.Records(), e) || d.hasPartialPort(e))
}

// hasPartialPort reports whether a port of the service is up in some clusters only.
func (d demand) hasPartialPort(e *discovery.Entry) bool {
	return len(e.Candidates) > 1 && slices.ContainsFunc(e.Candidates, func(c discovery.Candidate) bool {
		return d.closedPorts[c.Cluster] != "" && len(c.Service.Ports) > 1
	}) && d.Decider.Decide(e).NeedsVirtualIP()
}

func (w *World) hasTunnel() bool { return w.Loopback || len(w.Tunnel) > 0 }

// needsTunnel reports whether a virtual IP must forward to the local tunnel, because a cluster is reachable only through it,
// or will be in a moment.
func (w *World) needsTunnel(e *discovery.Entry) bool {
	if !w.hasTunnel() {
		return false
	}
	view := route.New(w.Viewer, *w.Table.Records(), route.Live{})
	return slices.ContainsFunc(e.Candidates, func(c discovery.Candidate) bool { return view.Classify(c).NeedsTunnel })
}

// isImported reports whether the tunnel listens for a key because a Service imports it.
func (w *World) isImported(key discovery.Key) bool {
	return w.Imported[key] && len(key) <= answer.MaxMemberKey && w.canUseTunnel(w.Decider.Behind(key))
}

// isPerRequest reports whether the tunnel routes each request to a service, even those that stay in the local cluster.
func (w *World) isPerRequest(e *discovery.Entry) bool {
	return w.hasTunnel() && w.Decider.PerRequest(e) && w.canUseTunnel(e)
}

// canUseTunnel reports whether the virtual IP of an entry may route to the tunnel, even if it need not.
func (w *World) canUseTunnel(e *discovery.Entry) bool {
	if e == nil || len(e.Candidates) == 0 || !w.hasTunnel() || w.Viewer.VirtualIPs == discovery.VirtualIPsNever {
		return false
	}
	strict := *w.Viewer
	strict.RequireTunnel = true // or an annotation could make the tunnel dial any address that a tenant has chosen
	view := route.New(&strict, *w.Table.Records(), route.Live{})
	return w.needsTunnel(e) || !slices.ContainsFunc(e.Candidates, func(c discovery.Candidate) bool {
		return view.Forwarding(c, locality.ByGateway, false) == route.None
	})
}

// parts returns the members and clusters of a service that should have virtual IPs of their own.
func (w *World) parts(e *discovery.Entry) (keys []discovery.Key) {
	if w.Viewer.VirtualIPs == discovery.VirtualIPsNever || !w.hasTunnel() {
		return nil
	}
	add := func(parts map[discovery.Key]*discovery.Entry) {
		for key, part := range parts {
			if len(key) <= answer.MaxMemberKey && w.needsTunnel(part) {
				keys = append(keys, key)
			}
		}
	}
	add(answer.Members(e))
	if w.isPerCluster(e.Key) {
		add(answer.Clusters(e))
	}
	return keys
}

func (w *World) isPerCluster(service discovery.Key) bool {
	return slices.ContainsFunc(w.PerCluster, func(pattern string) bool {
		namespace, name := service.Split()
		matches, _ := path.Match(pattern, namespace+"/"+name)
		return matches
	})
}

// entry returns the records behind the key of a virtual IP, or nil if it should not exist.
func (w *World) entry(key discovery.Key) *discovery.Entry {
	_, key = shareip.SplitKey(key)
	switch host, cluster, service := answer.SplitKey(key); {
	case cluster == "":
		return w.Table.Lookup(key)
	case host == "" && !w.isPerCluster(service) && !w.Imported[key]:
		return nil
	}
	return w.Decider.Behind(key)
}

// Needed reports whether a remote gateway listens on a different port than the service,
// whether the remote clusters have different ports, or whether clients want to keep one of several
// addresses. It looks at the records alone, so the result does not depend on the health of gateways.
// Clusters behind a tunnel don't count.
func Needed(viewer *discovery.Viewer, records []*discovery.Cluster, e *discovery.Entry) bool {
	var common []port
	first, addresses, view := true, 0, route.New(viewer, records, route.Live{})
	for _, c := range e.Candidates {
		class := view.Classify(c)
		direct, gateways := class.Kind == route.Direct, class.Gateways
		if c.Cluster == viewer.Cluster || discovery.FindCluster(records, c.Cluster) == nil || !direct && class.Kind != route.Gateway {
			continue
		}
		ports := make([]port, 0, 8)
		for j := range c.Service.Ports {
			p := &c.Service.Ports[j]
			switch {
			case direct:
			case p.NoGateway:
				continue
			case slices.ContainsFunc(gateways, func(g discovery.Gateway) bool { return g.PortFor(p) != p.Port }):
				return true
			}
			if !p.Metrics() {
				ports = append(ports, port{p.Protocol, p.Port})
			}
		}
		if !first && !samePorts(common, ports) {
			return true
		}
		common, first = ports, false
		if direct {
			addresses += len(c.Service.Endpoints)
			continue
		}
		for i := range gateways {
			addresses += max(len(gateways[i].Addresses), 1)
		}
	}
	return addresses > 1 && answer.WantsAffinity(viewer, e)
}

// samePorts reports whether two lists without duplicates have the same ports.
func samePorts(x, y []port) bool {
	return len(x) == len(y) && !slices.ContainsFunc(x, func(p port) bool { return !slices.Contains(y, p) })
}
