package isthmus

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/miekg/dns"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// maxLines limits the TXT records of a diagnostic answer. More do not fit into a message.
const maxLines = 256

// serveWhy answers _why names with a line for each cluster, the selected ones first.
func (q *query) serveWhy(e *discovery.Entry) (*dns.Msg, result) {
	return q.serveTXT(func() [][]string { return whyLines(q.decider.Why(e)) })
}

// serveWhyOfParent answers _why before any other name of a service, such as that of a cluster or a member, or one in an MCS zone.
func (q *query) serveWhyOfParent() (*dns.Msg, result) {
	parent := query{Isthmus: q.Isthmus, from: q.from, req: q.req, zone: q.zone, qtype: dns.TypeNULL} // that type draws no cluster
	parent.name = strings.TrimPrefix(q.name, labelWhy+".")
	if strings.HasPrefix(parent.name, labelWhy+".") {
		return nil, resultNXDomain
	}
	_, res := parent.resolve()
	isOfService := parent.decision != nil && res != resultNXDomain
	if !isOfService && parent.cause == "" {
		return nil, resultNXDomain
	}

	return q.serveTXT(func() (lines [][]string) {
		if n := parseName(q.zone.relative(parent.name)); n.kind == nameScope && !n.prefer {
			lines = append(lines, []string{"pin gives only addresses in " + n.host + ", and none behind the tunnel: otherwise use prefer"})
		}
		if d := parent.decision; d != nil && q.zone.kind == zoneMCS && q.isHeadless(d.Entry) {
			lines = append(lines, []string{"in this zone, a headless service has the members of clusters on standby too"})
		}

		e, err := q.decider.Explain(answer.Question{Name: parent.name})
		if err != nil {
			return append(lines, []string{err.Error()})
		}
		return append(lines, whyLines(e.Candidates)...)
	})
}

// remedies are for the reasons that package answer gives no problem, by their labels.
var remedies = map[string]string{
	locality.ReasonNoReady.Label():    "start or repair its servers in that cluster",
	locality.ReasonNoAddress.Label():  "run `isthmus status` in that cluster",
	locality.ReasonUnresolved.Label(): "check the watcher's resolver: `isthmus gateways` has the error",
	locality.ReasonNoHost.Label():     "correct the gateway's host name in that cluster",
	locality.ReasonRefused.Label():    "give it a gateway with another address: `isthmus status` has the conflict",
}

// whyLines returns a line for each cluster. If none is selected, each has a remedy.
func whyLines(clusters []answer.Explained) (lines [][]string) {
	for _, c := range clusters[:min(len(clusters), maxLines)] {
		line := []string{c.Why}
		if c.Problem != "" {
			line = append(line, c.Problem)
		}
		if remedy := remedies[c.Reason]; remedy != "" && clusters[0].State != "in" {
			line = append(line, remedy)
		}
		lines = append(lines, line)
	}
	return lines
}

// serveClusters answers _clusters.ZONE: a line about each cluster.
func (q *query) serveClusters() (*dns.Msg, result) {
	return q.serveTXT(func() (lines [][]string) {
		states := q.link.Table().Clusters()
		for _, s := range states[:min(len(states), maxLines)] {
			c := s.Cluster
			end := fmt.Sprintf(" version=%d.%d age=%s services=%d gateways=%s", s.Version.Epoch, s.Version.Seq, q.decider.Age(c.Name), s.Services, q.decider.GatewaysUp(c))
			if c.Drained {
				end += " drained=true"
			}
			start := fmt.Sprintf("%s locality=%s network=%s", c.Name, cmp.Or(c.Locality.String(), "-"), cmp.Or(c.Network, "-"))
			// Truncate the user-defined part, so that a long locality hides nothing else.
			if limit := answer.MaxLine - len(end); len(start) > limit {
				start = start[:limit-len("...")] + "..."
			}
			lines = append(lines, []string{start + end})
		}
		return lines
	})
}

// serveTXT answers a name that has only TXT records, one for each line. A line may have several strings.
func (q *query) serveTXT(lines func() [][]string) (*dns.Msg, result) {
	if q.qtype == dns.TypeANY {
		return q.serveANY()
	}
	if q.qtype != dns.TypeTXT {
		return nil, resultNoData
	}
	var rrs []dns.RR
	for _, line := range lines() {
		for n, s := range line {
			line[n] = s[:min(len(s), answer.MaxLine)]
		}
		rrs = append(rrs, &dns.TXT{Hdr: q.header(dns.TypeTXT), Txt: line})
	}
	if len(rrs) == 0 {
		return nil, resultNoData
	}
	return q.recordReply(rrs...)
}
