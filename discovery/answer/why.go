package answer

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
	"github.com/isthmus-dns/isthmus/internal/routing/serving"
)

// remedyUseSRV is the remedy for ports that an address query does not reveal.
const remedyUseSRV = "clients without a virtual IP (import.virtualIPs in watcher.yaml) find it in SRV records"

// These explain a cluster that security.requireTunnel excludes. Its verdict has locality.ReasonNoTunnel.
const (
	plaintextReason  = "not_encrypted"
	plaintextRule    = "gateway is not encrypted"
	plaintextProblem = "security.requireTunnel excludes its plaintext gateway, because another cluster exports this name through the tunnel: " +
		"set isthmus.dev/gateway=tunnel on the Service there"
)

const (
	// MaxLine limits a human-readable line: a TXT string has at most 255 bytes (RFC 1035 section 3.3.14).
	MaxLine = 255
	// shownAddresses is how many addresses a line names.
	shownAddresses = 3
)

// Explained says whether one cluster is selected, and why.
type Explained struct {
	Cluster  string  `json:"cluster"`
	Locality string  `json:"locality,omitempty"`
	State    string  `json:"state"` // in, standby or out
	Tier     string  `json:"tier"`  // own, subzone, zone, region, latency, failover, other, distribute or out
	Priority int     `json:"priority"`
	Weight   uint64  `json:"weight"`
	Share    float64 `json:"share"` // of the answers, 0 to 1
	Ready    uint32  `json:"ready"`
	Total    uint32  `json:"total"`
	Way      string  `json:"way"`     // service, endpoint, gateway, tunnel or none
	Gateway  string  `json:"gateway"` // up, partly, down, unknown, or - if the path has no gateway
	// Evidence is what has shown the cluster to be down: check, path, endpoints or heartbeats. It is absent otherwise.
	Evidence string `json:"evidence,omitempty"`
	// Encrypted reports that Isthmus encrypts the path, which it does only in the tunnel.
	Encrypted bool `json:"encrypted"`
	// RTTSeconds is the time to the nearest gateway; absent if not measured.
	RTTSeconds float64 `json:"rttSeconds,omitempty"`
	Heard      string  `json:"heard"` // fresh, silent or frozen
	Age        string  `json:"age"`   // since the last heartbeat, or unknown
	Reason     string  `json:"reason"`
	Rule       string  `json:"rule"`
	// VirtualIP is the address by which clients reach it; absent if they get its own.
	VirtualIP string `json:"virtualIP,omitempty"`
	// Addresses are the first of those that clients get for it, separated by commas. They are absent unless it is selected.
	Addresses string `json:"addresses,omitempty"`
	// Why says all of this in one line:
	//
	//	east: in tier=3(other) weight=2 share=40% ready=2/2 gateway=192.0.2.1 up=up rtt=41ms age=3s rule="…"
	Why string `json:"why"`
	// Problem says why clients cannot reach the service or one of its ports, with the remedy. It is absent if they
	// can.
	Problem string `json:"problem,omitempty"`
	// Via lists the relays that carry the connections, separated by commas, if either cluster is private.
	Via string `json:"via,omitempty"`

	// MeasuredShare is its part of the local clients' recent requests, and FailureRate the part of them that it has failed. Only a
	// watcher sets them, for a port that is routed per request.
	MeasuredShare *float64 `json:"measuredShare,omitempty"`
	FailureRate   float64  `json:"failureRate,omitempty"`
	// Departure says why it gets less than Share. It begins with "shifted:", "returning:" or "full:".
	Departure string `json:"departure,omitempty"`
}

// Why explains a service's clusters with the latest round-trip times, the selected ones first. It returns nil until
// the clients' location is known.
func (d *Decider) Why(e *discovery.Entry) []Explained {
	s := d.current()
	if s == nil {
		return nil
	}
	viewer := d.viewer(s)
	paths := s.paths.Resolve(nil, e)
	routes, candidates := s.buildRoutes(e, paths)
	return d.explain(s, &viewer, explained{decision: s.decide(&viewer, e, routes, candidates), paths: paths, candidates: candidates})
}

// explained is a decision with what it was made from.
type explained struct {
	decision   *Decision
	paths      []route.Path
	candidates []locality.Candidate
	traffic    *traffic // nil if the DNS answers say all
}

func (d *Decider) explain(s *state, viewer *discovery.Viewer, in explained) []Explained {
	decision, paths, candidates := in.decision, in.paths, in.candidates
	out := make([]Explained, len(candidates))
	for i, c := range candidates {
		v, r := decision.effective().Verdicts[i], &decision.Routes[i]
		lacksFamily := v.Tier == locality.TierOut && decision.All.Verdicts[i].Tier != locality.TierOut
		if v.Tier == locality.TierOut && !lacksFamily {
			v = decision.All.Verdicts[i] // it has the reason that applies to both families
		}
		v.Share = decision.share(i, candidates)
		reason, rule := v.Reason.Label(), ruleOf(v, &c)
		if in.traffic != nil {
			tunnelReason, tunnelRule := in.traffic.correct(&v, &c)
			reason = cmp.Or(tunnelReason, reason)
			rule = cmp.Or(tunnelRule, rule)
		}
		needsVirtualIP := r.Reach == locality.ByTunnel && decision.All.Verdicts[i].In && viewer.Cluster == s.viewer.Cluster
		lacksVirtualIP := needsVirtualIP && !decision.HasVirtualIP()
		if lacksVirtualIP {
			lacksFamily = false
			v = locality.Verdict{Tier: locality.TierOut}
			reason = "no_virtual_ip"
			rule = serving.NoVirtualIP.String()
		}
		state := "standby"
		switch {
		case v.In:
			state = "in"
		case v.Tier == locality.TierOut:
			state = "out"
		}
		access := s.paths.Record(c.Cluster).AccessTo(decision.Entry.Candidates[i].Service)
		out[i] = Explained{
			Cluster: c.Cluster, Locality: c.Locality.String(), State: state, Tier: v.Tier.String(), Priority: v.Priority, Weight: v.Weight, Share: v.Share,
			Ready: c.Ready, Total: c.Total, Way: c.Reach.String(), Gateway: gatewayState(c), RTTSeconds: c.RTT.Seconds(),
			Heard: c.Freshness.String(), Age: d.Age(c.Cluster), Reason: reason, Rule: rule,
			Encrypted: c.Reach == locality.ByTunnel,
			// Set for the local cluster too, since the owner of a service checks it from there.
			Problem: access.String(),
		}
		if v.In {
			out[i].Addresses = strings.Join(decision.addressesOf(i), ",")
		}
		if lacksVirtualIP {
			out[i].Problem = serving.NoVirtualIP.Remedy()
		}
		if c.IsDown() {
			out[i].Evidence = cmp.Or(c.Health.Evidence, pathhealth.ByCheck).String()
		}
		if at := decision.virtualIP(i); v.In && at != nil {
			out[i].VirtualIP = at.String()
			out[i].Rule += "; through virtual IP " + out[i].VirtualIP
		} else if v.In && r.Reach == locality.ByGateway && access.Note != "" {
			out[i].Problem = access.Note + ": " + remedyUseSRV
		}
		if v.In && v.Share == 0 && decision.hasDeadPort(i) {
			out[i].Rule += "; a port is down, so in SRV records only"
		}
		if r.plaintext && v.Reason == locality.ReasonNoTunnel {
			out[i].Reason, out[i].Rule = plaintextReason, plaintextRule
		}
		if r.plaintext {
			out[i].Problem = plaintextProblem
		}
		if c.Reach == locality.NoTunnel && out[i].Problem == "" {
			out[i].Problem = s.noTunnelProblem(viewer, decision.Entry.Key)
		}
		if text := decision.describeGap(i); text != "" && out[i].Problem == "" {
			out[i].Problem = text + ": " + remedyUseSRV
		}
		decision.explainFamilies(i, lacksFamily, &out[i])
		var tunnel []string
		if r.Reach == locality.ByTunnel {
			for _, hop := range paths[i].Hops {
				tunnel = append(tunnel, cmp.Or(hop.Relay, hop.Addr.Unmap().String()))
			}
			if paths[i].Hops[0].Relay != "" {
				out[i].Via = strings.Join(tunnel, ",")
			}
		}
		out[i].Why = formatLine(c, v, r, tunnel, &out[i])
		if of := decision.Entry.Candidates[i]; len(of.Service.Clients) > 0 && !of.Service.Audit {
			only := "for clients in " + strings.Join(of.Service.Clients, ", ") + " only"
			if !s.paths.IsHidden(of) {
				only = out[i].Rule + "; " + only
			}
			out[i].Rule = only
		}
	}
	slices.SortStableFunc(out, func(x, y Explained) int {
		return cmp.Or(cmp.Compare(x.rank(), y.rank()), cmp.Compare(y.Share, x.Share))
	})
	return out
}

// addressesOf returns what the answers have for a cluster. A local headless service can have thousands.
func (d *Decision) addressesOf(cluster int) (all []string) {
	for _, v6 := range []bool{false, true} {
		if d.Plan(v6).Empty() || !d.Plan(v6).Verdicts[cluster].In {
			continue
		}
		r := d.To(cluster, v6)
		ips := ofFamily(v6, r.V4, r.V6)
		for _, ip := range ips[:min(len(ips), MaxAddresses)] {
			all = append(all, ip.String())
		}
	}
	return all
}

// ruleOf returns the text of a verdict's rule. Package locality knows neither tunnels nor Question.Without.
func ruleOf(v locality.Verdict, c *locality.Candidate) string {
	isInferred := c.Health.IsDown || c.IsDown() && c.Health.Evidence == pathhealth.ByPath
	switch {
	case c.Drained:
		return serving.Lost.String()
	case c.Holds && c.Ready == 0 && v.In:
		return serving.Awaited.String()
	case isInferred && v.Reason.FailsChecks() && v.In:
		return c.Health.Evidence.Failure() + ", but no alternative"
	case isInferred && v.Reason.FailsChecks():
		return c.Health.Evidence.Failure()
	case isUnheard(*c) && c.Health.KeepsTier && v.In:
		return pathhealth.ByHeartbeats.Failure() + ", but priorities or a failover delay keep it"
	case c.Reach == locality.ByTunnel && (v.Reason.FailsChecks() || v.Reason == locality.ReasonUnchecked):
		return strings.Replace(v.Rule(), "gateway", "tunnel", 1)
	}
	return v.Rule()
}

// rank orders clusters by state: in, standby, out.
func (x *Explained) rank() int {
	switch x.State {
	case "in":
		return 0
	case "out":
		return locality.MaxPriorities + 1
	}
	return x.Priority + 1
}

// gatewayState returns the state of the gateways on the path, or "-" if there are none.
func gatewayState(c locality.Candidate) string {
	switch c.Reach {
	case locality.ByGateway, locality.ByTunnel:
		return c.Gateway.String()
	case locality.Unresolved, locality.NoHost, locality.Refused:
		return locality.GatewayUnknown.String()
	}
	return "-"
}

// addressLabels name the addresses in a line, unless they are a gateway's.
var addressLabels = map[locality.Reach]string{
	locality.ByService: "address", locality.NoAddress: "address", locality.ByEndpoint: "endpoints", locality.ByTunnel: "tunnel",
}

// formatLine returns the human-readable line, dropping addresses until it fits MaxLine. tunnel has the addresses or relays of one.
func formatLine(c locality.Candidate, v locality.Verdict, r *Route, tunnel []string, x *Explained) string {
	via := cmp.Or(addressLabels[r.Reach], "gateway")
	start := fmt.Sprintf("%s: %s ready=%d/%d %s=", c.Cluster, v.Standing(), c.Ready, c.Total, via)
	end := fmt.Sprintf(" up=%s rtt=%s age=%s rule=%q", x.Gateway, locality.RoundTrip(c.RTT), x.Age, x.Rule)
	all := tunnel
	for _, ip := range slices.Concat(r.V4, r.V6) {
		all = append(all, ip.String())
	}
	if x.Via != "" {
		start += "via:"
	}
	if len(all) == 0 {
		return start + "-" + end
	}
	for n := min(len(all), shownAddresses); ; n-- {
		parts := slices.Clone(all[:n])
		if n < len(all) {
			parts = append(parts, "+"+strconv.Itoa(len(all)-n))
		}
		if text := strings.Join(parts, ","); n == 0 || len(start)+len(text)+len(end) <= MaxLine {
			return start + text + end
		}
	}
}

// FormatUp returns how many gateways are up: "2/3", "1/3,unknown=1" if one state is unknown, or
// "unknown/3" if all are.
func FormatUp(up, unknown, total int) string {
	switch {
	case unknown == total:
		return fmt.Sprintf("unknown/%d", total)
	case unknown > 0:
		return fmt.Sprintf("%d/%d,unknown=%d", up, total, unknown)
	}
	return fmt.Sprintf("%d/%d", up, total)
}
