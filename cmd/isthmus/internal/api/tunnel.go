package api

import (
	"cmp"
	"maps"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
)

// tunnels finds services that are reached through tunnels only, and clusters that lack one.
func (f *findings) tunnels() {
	records := *f.state.Table.Records()
	own := discovery.FindCluster(records, f.Cluster)
	if own == nil {
		return
	}
	if pods := f.state.Tunnels; pods != nil && len(pods) == 0 && len(own.Tunnel) > 0 && f.Ready {
		f.add(f.Cluster, "`kubectl -n isthmus get pods -l app.kubernetes.io/name=isthmus-tunnel` says why",
			"no Pod of isthmus-tunnel is ready, so nobody calls other clusters through the tunnel of %s, or is called", f.Cluster)
	}
	never := f.state.VirtualIPs == discovery.VirtualIPsNever // they lead to the tunnel
	var ours, theirs []string                                // services that can't be reached
	behind := false                                          // whether our tunnel leads to any
	strangers := map[string]string{}                         // clients that are not there, each with a service
	f.state.Table.Scan(func(e *discovery.Entry) bool {
		for _, c := range e.Candidates {
			s, cluster := c.Service, discovery.FindCluster(records, c.Cluster)
			if c.Cluster != f.Cluster {
				direct := cluster != nil && cluster.SharesNetwork(own.Network) && len(s.Endpoints) > 0
				if s.Tunnel && !direct && s.Ready() > 0 && (never || len(own.Tunnel) == 0) {
					theirs = append(theirs, s.Namespace+"/"+s.Name+" in "+c.Cluster)
				}
				continue
			}
			name := s.Namespace + "/" + s.Name
			if s.Tunnel && own.AccessTo(s).Problem != "" {
				ours = append(ours, name)
			}
			behind = behind || s.Tunnel
			for _, client := range s.Clients {
				if discovery.FindCluster(records, client) == nil {
					strangers[client] = min(cmp.Or(strangers[client], name), name)
				}
			}
		}
		return true
	})
	slices.Sort(ours)
	slices.Sort(theirs)
	switch {
	case f.state.NoAddress != nil: // nor has the tunnel one
	case len(ours) > 0:
		f.add(f.Cluster, discovery.RemedyTunnel, "%s has no tunnel, so other clusters can't reach %s", f.Cluster, some(ours))
	case behind:
		f.withoutTunnel(own, records)
	}
	switch {
	case len(theirs) == 0:
	case never:
		f.add(f.Cluster, "write `import: {virtualIPs: needed}` into watcher.yaml", "without virtual IPs, clients of %s can't reach %s", f.Cluster, some(theirs))
	case f.state.NoAddress == nil:
		f.add(f.Cluster, discovery.RemedyTunnel, "%s has no tunnel, so its clients can't reach %s", f.Cluster, some(theirs))
	}
	for _, client := range slices.Sorted(maps.Keys(strangers)) {
		f.note(f.Cluster, "correct the annotation isthmus.dev/clients, unless that cluster is still to come",
			"%s is for clients in %s, and there is no such cluster", strangers[client], client)
	}
}

// withoutTunnel names the clusters that can't use ours. Those of earlier releases only know that there is no gateway.
func (f *findings) withoutTunnel(own *discovery.Cluster, records []*discovery.Cluster) {
	var names []string
	for _, c := range records {
		if c != own && len(c.Tunnel) == 0 {
			names = append(names, c.Name)
		}
	}
	if len(names) > 0 {
		f.note(f.Cluster, "upgrade them, and "+discovery.RemedyTunnel, "clusters without a tunnel can't reach what is behind that of %s: %s", f.Cluster, some(names))
	}
}
