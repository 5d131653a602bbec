package status

import (
	"maps"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/finding"
)

// checkRevocations reports this watcher's revoked certificate, and clusters that cannot enforce revocations.
func (f *findings) checkRevocations() {
	if f.state.OwnRevoked != nil {
		f.add("CertificateRevoked", f.Cluster, "issue new certificates with `isthmus connect` or `isthmus pki issue`", "remote clusters refuse this watcher: %w", f.state.OwnRevoked)
	}
	if len(f.Revoked) == 0 {
		return
	}
	f.note("RevocationsActive", f.Cluster, "certificates that are issued later are valid", "revoked: %s", finding.JoinFirst(f.Revoked))
	if old := f.clustersWithout(discovery.Revocable); len(old) > 0 {
		f.add("RevocationNotEnforced", old[0], "upgrade each of them, or replace the root CA", "too old to enforce revocations, so revoked certificates still work there: %s", finding.JoinFirst(old))
	}
}

// clustersWithout returns the clusters that are too old for a feature.
func (f *findings) clustersWithout(feature string) (old []string) {
	for _, c := range *f.state.Table.Records() {
		if !c.Knows(feature) {
			old = append(old, c.Name)
		}
	}
	return old
}

// checkIsolation reports the exports that security.isolateNamespaces would restrict.
func (f *findings) checkIsolation() {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(f.state.Notes)), func(name string) bool {
		return len(withCode(f.state.Notes[name], finding.NamespaceIsolation)) == 0
	})
	if len(names) > 0 {
		f.note(finding.NamespaceIsolation, f.Cluster, "their Events have the details. List the namespaces that may do this in security.trustedNamespaces, then set security.isolateNamespaces: true",
			"exports with names or endpoints outside their namespace: %s", finding.JoinFirst(names))
	}
}

// staleListAfter is longer than an API server takes to restart.
const staleListAfter = 30 * time.Second

// checkClientRules reports rules for namespaces that no Pod can match, and rules that are not enforced.
func (f *findings) checkClientRules() {
	var needed, audited []string // services that need the identity of local clients; local ones in audit mode
	old := map[string]bool{}     // clusters that local rules name, and that cannot identify Pods
	records := *f.state.Table.Records()
	f.state.Table.Scan(func(e *discovery.Entry) bool {
		for _, c := range e.Candidates {
			if len(c.Service.Clients) == 0 {
				continue
			}
			name, p := c.Service.Namespace+"/"+c.Service.Name, c.Service.Policy(c.Cluster)
			switch {
			case c.Cluster != f.Cluster && !p.Audit && p.NeedsIdentity(f.Cluster):
				needed = append(needed, name)
			case c.Cluster == f.Cluster && p.Audit:
				audited = append(audited, name)
			case c.Cluster == f.Cluster:
				for _, remote := range records {
					if !remote.Knows(discovery.Identifying) && p.NeedsIdentity(remote.Name) {
						old[remote.Name] = true
					}
				}
			}
		}
		return true
	})
	slices.Sort(needed)
	slices.Sort(audited)
	needed = slices.Compact(needed)
	switch confirmed := f.state.Pods.Confirmed; {
	case len(needed) == 0:
	case f.state.Pods.Disabled:
		f.add("PodIdentityDisabled", f.Cluster, "let the watchers list Pods: run `isthmus connect`, or set the chart value podIdentity. Without Kubernetes, add Pod manifests, or allow the whole cluster",
			"%s does not identify its Pods, so none of them can use %s", f.Cluster, finding.JoinFirst(needed))
	case !confirmed.IsZero() && time.Since(confirmed) > min(f.state.KeepIdentities, staleListAfter):
		f.add("PodListStale", f.Cluster, "check the API server", "the list of Pods is %s old. New Pods cannot use %s, and after %s (security.keepIdentities) none can",
			time.Since(confirmed).Round(time.Second), finding.JoinFirst(needed), f.state.KeepIdentities)
	}
	if names := slices.Sorted(maps.Keys(old)); len(names) > 0 {
		f.note("PodIdentityUnsupported", names[0], "upgrade them", "too old to identify Pods, so rules for namespaces allow none of their clients: %s", finding.JoinFirst(names))
	}
	if len(audited) > 0 {
		f.note("AuditMode", f.Cluster, "see who would be refused with `isthmus calls`, then remove security.auditClients", "audit mode, client rules are not enforced: %s", finding.JoinFirst(audited))
	}
}
