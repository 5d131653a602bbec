package probe

import (
	"cmp"
	"math/rand/v2"
	"time"

	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
	"github.com/isthmus-dns/isthmus/internal/pkg/schedule"
)

// This file decides in which order the targets of a cluster are checked, so that a few checks already show whether a
// failure affects one service or the whole cluster.

// checkOrder numbers the services of a cluster. Lower numbers are checked first. The first checks should cover many
// namespaces and kinds of gateway, so the load balancers of a/x, a/y and b/z are checked in the order a/x, b/z, a/y.
type checkOrder struct {
	services int                   // how many have a number
	seen     map[ownerAndKind]bool // the combinations whose first service has a number
}

type ownerAndKind struct {
	owner string
	kind  pathhealth.Kind
}

// assignNext numbers one service or gateway set. It writes the number into the origins, to which its targets point.
func (o *checkOrder) assignNext(origins []*pathhealth.Origin) {
	if len(origins) == 0 {
		return
	}

	o.services++
	number := o.services
	key := ownerAndKind{origins[0].Owner, origins[0].Kind}
	if o.seen[key] {
		const afterAllFirstServices = 2 * maxProbesPerGroup // more than there are services
		number += afterAllFirstServices
	}
	o.seen[key] = true

	for _, origin := range origins {
		origin.Service = number // a probe has it as observed.Service
	}
}

// byCheckOrder sorts probes by the numbers that assignNext has given their services.
func byCheckOrder(x, y *targetProbe) int { return cmp.Compare(x.observed.Service, y.observed.Service) }

// place says which other targets a probe takes turns with: those in its lane. There is a lane for each role and
// path (a kind of gateway in one IP family). The gateways that a cluster's operator configures have their own lanes,
// because many services depend on each of their addresses.
func (p *targetProbe) place() schedule.Place {
	type lane struct {
		path          pathhealth.Path
		role          pathhealth.Role
		isClusterWide bool
	}
	o := &p.observed
	return schedule.Place{Lane: lane{o.Path(), o.Role, isClusterWide(o.Origin)}, Address: o.Addr, Owner: o.Owner}
}

// staggeredTime returns a random time in the i-th of n parts of a window.
func staggeredTime(from time.Time, window time.Duration, i, n int) time.Time {
	return from.Add(time.Duration(float64(window) * (float64(i) + rand.Float64()) / float64(n)))
}
