package store

import (
	"fmt"
	"slices"
	"strings"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
)

// OverQuota returns a finding for each cluster of which the table lacks a service for that reason, or any export if service is "".
func (s *Store) OverQuota(service discovery.Key) (all []finding.Finding) {
	for name, c := range s.clusters.Range {
		now := c.state.Load()
		if now.head == nil || now.selection == nil || now.selection.Excess == nil {
			continue
		}
		if _, lacks := slices.BinarySearch(now.selection.Excess.Services, service); lacks || service == "" {
			all = append(all, describeExcess(name, now.selection))
		}
	}
	slices.SortFunc(all, func(a, b finding.Finding) int { return strings.Compare(a.Subject.Cluster, b.Subject.Cluster) })
	return all
}

func describeExcess(cluster string, chosen *part.Selection) finding.Finding {
	x := chosen.Excess
	f := finding.Finding{
		Code: finding.QuotaExceeded, Subject: finding.Subject{Cluster: cluster},
		Text:   fmt.Sprintf("%s exceeds its quota of %s, so this cluster leaves out %d of its exports", cluster, x.Quota, chosen.LeftOut),
		Remedy: `export less there, or raise import.rules or the memory here ("Limits" in docs/operation.md)`,
	}
	if x.IsConfigured {
		f.Severity = finding.Note
	}

	const examples = 3
	var names []string
	for _, service := range x.Services[:min(len(x.Services), examples)] {
		namespace, name := service.Split()
		names = append(names, Truncate(namespace)+"/"+Truncate(name))
	}
	if len(names) > 0 {
		f.Text += ", such as " + finding.Printable(strings.Join(names, ", "))
	}
	return f
}
