package status

import "github.com/isthmus-dns/isthmus/internal/finding"

// checkFamilies reports services whose DNS answers cannot follow the routing decision, because a selected cluster
// lacks the IP family in which local clients connect.
func (f *findings) checkFamilies() {
	if f.state.Decider == nil {
		return
	}
	gaps := f.state.Decider.FamilyGaps()
	if len(gaps) == 0 {
		return
	}
	var names []string
	for _, gap := range gaps {
		namespace, name := gap.Service.Split()
		names = append(names, namespace+"/"+name+" in "+gap.Cluster)
	}
	names[0] += " (" + gaps[0].Text + ")"
	const remedy = "give the gateways of these clusters an address of the missing family, or export the services through the tunnel. " +
		"If local clients have other IP families than the watcher has detected, set import.ipFamilies in watcher.yaml"
	f.add("IPFamilyMissing", f.Cluster, remedy, "DNS cannot follow the routing decision for %s", finding.JoinFirst(names))
}
