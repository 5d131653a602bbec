package isthmus

import (
	"cmp"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// serveScoped answers a name limited to a topology zone or region, from a decision over only the clusters and
// endpoints there.
func (q *query) serveScoped(d *answer.Decision, cluster int, n name) (*dns.Msg, result) {
	if q.qtype != dns.TypeA && q.qtype != dns.TypeAAAA && q.qtype != dns.TypeSRV && q.qtype != dns.TypeANY {
		return nil, resultNoData
	}
	anchor := labelZone
	if n.region {
		anchor = labelRegion
	}
	there := &discovery.Entry{Key: d.Entry.Key}
	for i, c := range d.Entry.Candidates {
		if cluster >= 0 && i != cluster {
			continue
		}
		if c.Service = q.serviceInScope(d, i, n); c.Service != nil {
			there.Candidates = append(there.Candidates, c)
		}
	}
	if len(there.Candidates) > 0 {
		in := q.decider.Decide(there)
		if !n.prefer || !in.All.Empty() && !in.Tunnelled() && (!inPanicMode(in) || inPanicMode(d)) {
			q.scope = n.host + "." + labelPin + "." + anchor + "."
			return q.serveServiceName(in, min(cluster, 0)) // if one cluster is meant, it is the first
		}
	}
	if n.prefer {
		return q.serveServiceName(d, cluster)
	}
	return nil, q.fail(resultNoData, causeOutOfScope)
}

// inPanicMode reports whether all selected clusters are known to be down.
func inPanicMode(d *answer.Decision) bool {
	return slices.ContainsFunc(d.All.Verdicts, func(v locality.Verdict) bool {
		return v.In && (v.Reason == locality.ReasonPanic || v.Reason == locality.ReasonLastResort)
	})
}

// serviceInScope returns the part of a cluster's service that is in a zone or region, or nil. A ClusterIP or gateway
// routes to the whole cluster, so the whole service matches if the cluster is in that zone or has ready endpoints
// there. Only services that resolve to their endpoints are filtered.
func (q *query) serviceInScope(d *answer.Decision, i int, n name) *discovery.Service {
	c, reach := &d.Entry.Candidates[i], d.Routes[i].Reach
	var home discovery.Locality
	if record := discovery.FindCluster(*q.link.Table().Records(), c.Cluster); record != nil {
		home = record.Locality
	}
	there := strings.EqualFold(home.Region, n.host)
	if !n.region {
		elsewhere := func(zone string) bool { return !strings.EqualFold(cmp.Or(zone, home.Zone), n.host) }
		if virtual := c.Service.Kind == discovery.KindClusterIP && len(c.Service.ClusterIPs) > 0; reach == locality.ByEndpoint || reach == locality.ByService && !virtual {
			part := *c.Service
			part.Endpoints = slices.DeleteFunc(slices.Clone(part.Endpoints), func(e discovery.Endpoint) bool { return !e.Ready || elsewhere(e.Zone) })
			part.Counts = slices.DeleteFunc(slices.Clone(part.Counts), func(z discovery.ZoneCount) bool { return elsewhere(z.Zone) })
			if len(part.Endpoints) == 0 {
				return nil
			}
			return &part
		}
		there = !elsewhere("") || slices.ContainsFunc(c.Service.Counts, func(z discovery.ZoneCount) bool { return z.Ready > 0 && !elsewhere(z.Zone) })
	}
	if !there {
		return nil
	}
	return c.Service
}
