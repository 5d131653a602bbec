package export

import (
	"cmp"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
)

// hostClaim is what one object contributes to the record of a name.
type hostClaim struct {
	*discovery.Host // as if no other object had the name
	hostRoute
	spec       *checkSpec // nil: the default
	speaksHTTP bool
	readiness  readiness
}

func (c *hostClaim) hasAddress() bool { return len(c.Addresses)+len(c.Balancers) > 0 }

// MergeHosts returns the record of a name, without Since, or nil if there is nothing to publish. objects are those of one namespace
// that have the name in their Hosts, the oldest first. last is their previous record, or nil. found has a finding for each object, which
// is the zero value if there is nothing to say.
//
// The oldest object with an address has the settings and, unless it only redirects to the same host, the addresses. The backends of
// all count.
func MergeHosts(name string, objects []*HostResult, last *discovery.Host) (record *discovery.Host, found []finding.Finding) {
	var all []*hostClaim
	for _, o := range objects {
		all = append(all, o.claims[name])
	}
	oldest, serving := chooseClaim(all), chooseClaim(withoutRedirects(all))

	record = new(*serving.Host)
	record.Priority, record.Weight = oldest.Priority, oldest.Weight
	record.Check, record.FollowsRedirect = serving.chooseCheck(cmp.Or(oldest.spec, serving.spec), all)

	var backends readiness
	backends.merge(serving.readiness) // first, so that Unready names one of its own
	found = make([]finding.Finding, len(all))
	for i, c := range all {
		if c.admission > serving.admission { // it gets no requests
			continue
		}
		backends.merge(c.readiness)

		hasOtherPath := c.Check.Path != record.Check.Path && (c.spec != nil || !c.onlyRedirects)
		if c.Priority != record.Priority || c.Weight != record.Weight || hasOtherPath {
			found[i] = finding.New(finding.NotPublished,
				"%s has the priority, weight and check of the older %s: give both the same annotations", name, oldest.Object)
		}
	}
	backends.writeRecord(record)

	switch {
	case serving.hasAddress():
		return record, found
	case last == nil:
		return nil, found
	}
	note := holdHost(record, last, serving.admission)
	found[slices.Index(all, serving)] = finding.Finding{Code: finding.NotPublished, Severity: finding.Note, Text: name + " " + note}
	return record, found
}

// chooseClaim returns the oldest claim with an address, or else the oldest of those that are closest to getting one.
func chooseClaim(all []*hostClaim) *hostClaim {
	if i := slices.IndexFunc(all, (*hostClaim).hasAddress); i >= 0 {
		return all[i]
	}
	return slices.MinFunc(all, func(x, y *hostClaim) int { return cmp.Compare(x.admission, y.admission) })
}

// withoutRedirects leaves out the routes that only redirect to their own host, unless all do. They are of no use without another route.
func withoutRedirects(all []*hostClaim) []*hostClaim {
	others := slices.DeleteFunc(slices.Clone(all), func(c *hostClaim) bool { return c.onlyRedirects })
	if len(others) == 0 {
		return all
	}
	return others
}

// holdHost completes a record that has lost its addresses, and returns a note for its owner. Controllers clear a status while they
// restart, and follow an edit late. Without a record, resolvers would cache NXDOMAIN and another namespace could take the name.
func holdHost(record, last *discovery.Host, status admission) (note string) {
	record.IsHeld = true
	record.Check, record.FollowsRedirect = last.Check, last.FollowsRedirect

	canBeChecked := status != hostRefused && last.Check.Port != 0
	if !canBeChecked || len(last.Addresses)+len(last.Balancers) == 0 {
		record.Inner = nil
		return "stays with this namespace, but this cluster gets no visitors"
	}

	record.Addresses, record.Balancers, record.Inner = last.Addresses, last.Balancers, last.Inner
	return "keeps its last address. After a minute, this cluster is only the last resort, " +
		"unless it shows a valid certificate for the host and replies no 4xx"
}

// chooseCheck returns the health check for the claim's addresses. It prefers HTTPS, also that of the other claims, because plain HTTP
// can work while HTTPS is down.
func (c *hostClaim) chooseCheck(spec *checkSpec, others []*hostClaim) (check discovery.ServerCheck, followsRedirect bool) {
	plain, secure := c.choosePorts(others)
	check = discovery.ServerCheck{Check: discovery.CheckTCP, Port: cmp.Or(secure, plain)}
	if c.speaksHTTP {
		check.Check = discovery.CheckHTTP
	}
	if spec != nil {
		check.Check, check.Secure, check.Path = spec.Check, spec.Secure, spec.Path
	}

	switch {
	case spec != nil && spec.port != 0:
		check.Port = spec.port
	case check.Check == discovery.CheckHTTP && !check.Secure:
		check.Secure = secure != 0
		hasHTTPS := c.speaksHTTP || slices.ContainsFunc(c.ports, func(p hostPort) bool { return p.port == portHTTPS })
		followsRedirect = !check.Secure && hasHTTPS // without the port, a CDN before the Service ends TLS
	case c.speaksHTTP && check.Check != discovery.CheckTCP:
		check.Port = cmp.Or(secure, portHTTPS)
	}
	return check, followsRedirect
}

// choosePorts returns the first ports without and with TLS at the claim's addresses, or 0. Visitors reach no port at other addresses.
func (c *hostClaim) choosePorts(others []*hostClaim) (plain, secure uint16) {
	isPublished := func(a GatewayAddress) bool {
		return slices.ContainsFunc(c.addresses, func(own GatewayAddress) bool { return own.Value == a.Value })
	}

	for _, claim := range slices.Concat([]*hostClaim{c}, others) {
		hasSameOverride := len(c.addresses) == 0 && (claim == c || slices.Equal(claim.Addresses, c.Addresses))
		for _, p := range claim.ports {
			switch {
			case !hasSameOverride && !slices.ContainsFunc(p.addresses, isPublished):
			case p.tls && c.speaksHTTP:
				secure = cmp.Or(secure, p.port)
			case claim == c:
				plain = cmp.Or(plain, p.port)
			}
		}
	}
	return plain, secure
}
