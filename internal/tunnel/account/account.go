// Package account divides what a tunnel process has among clusters, services and clients, so that none of them can take it from the others.
//
// What can be refused is shared: see Take. Bytes that have arrived cannot be refused, so they are evicted: see Buffer. The package
// knows no sockets or streams, only their owners.
package account

import (
	"cmp"
	"net/netip"
	"sync"
	"sync/atomic"
)

// Owner is who is charged. Each field may be unknown.
type Owner struct {
	Cluster string // of a remote client
	Service string
	Client  netip.Addr // as its cluster saw it. A hostile cluster can invent addresses, so clusters have a share too
}

// Resource is something that can be refused.
type Resource uint8

// The resources. Connections and flows count from their admission, so they include pending dials.
const (
	ConnectionsOut Resource = iota // of local clients
	ConnectionsIn                  // to local servers
	FlowsOut
	FlowsIn
	Files
	Requests  // HTTP requests in flight
	Windows   // bytes by which receive windows have grown
	Datagrams // bytes of UDP that wait for a link
	resources
)

// Limit bounds a resource. Without PerService, one service has a share like a cluster.
type Limit struct{ Total, PerService int }

// Config is what an Account needs.
type Config struct {
	Limits [resources]Limit
	// Memory bounds the bytes of all Buffers.
	Memory int
	// OnEvict is called with the owner that has most, when buffers are evicted.
	OnEvict func(largest Owner, buffers int)
}

// Account is safe for concurrent use.
type Account struct {
	cfg      Config
	buffered atomic.Int64

	mu      sync.Mutex
	totals  [resources]int
	used    map[key]int
	clients map[key]int // the number of clients of each service
	buffers map[*Buffer]struct{}
}

// key is a counter. A zero field of the owner stands for the sum over that field. The sum over all is in totals.
type key struct {
	resource Resource
	Owner
}

// New makes an empty Account.
func New(cfg Config) *Account {
	return &Account{cfg: cfg, used: map[key]int{}, clients: map[key]int{}, buffers: map[*Buffer]struct{}{}}
}

// Scope says whose allowance is used up.
type Scope int

// The scopes, from the widest.
const (
	Granted Scope = iota
	Process
	Service
	Cluster
	Client
)

const (
	// clientShare and groupShare are the part that a client, and a cluster or a service, may have of what the others leave.
	clientShare, groupShare = 0.8, 0.9
	// memberShare is a client's part of its cluster's share. So it gets here what its own tunnel allows it.
	memberShare = 0.89
	// modestShare replaces groupShare for a client that holds less than a modestPart of its group. Otherwise the floods of its
	// neighbours would shut it out as soon as those of others shrink the group's share.
	modestShare, modestPart = 0.97, 0.01
	// crowdPart bounds a service's clients, relative to what a group holds. Beyond it they are a flood, and none counts as modest.
	crowdPart = 0.1
	// minShared is the smallest limit that is divided. A user who allows ten connections expects that one client gets them.
	minShared = 65
)

// Take charges n units, or returns the scope that has no room for them. The shares nest, so that a client leaves a part of its
// cluster's share to its neighbours, at both ends of a link.
func (a *Account) Take(r Resource, o Owner, n int) Scope {
	a.mu.Lock()
	defer a.mu.Unlock()
	limit := a.cfg.Limits[r]
	room := limit.Total - a.totals[r]
	if room < n {
		return Process
	}
	service := key{r, Owner{Service: o.Service}}
	crowd := a.clients[service]
	if o.Service != "" {
		left, held := room, a.used[service]
		if limit.Total >= minShared {
			left = share(room, held, max(a.partOf(held, key{r, o}, crowd), float64(limit.PerService)/float64(limit.Total)))
		}
		if limit.PerService > 0 {
			left = min(left, limit.PerService-held)
		}
		if left < n {
			return Service
		}
		if refused := a.checkShares(key{r, o}, left, n, crowd); refused != Granted && held+left >= minShared {
			return refused
		}
	}
	if refused := a.checkShares(key{r, Owner{Cluster: o.Cluster, Client: o.Client}}, room, n, crowd); refused != Granted && limit.Total >= minShared {
		return refused
	}
	a.add(r, o, n)
	return Granted
}

// checkShares checks the share of a cluster in some room, and that of a client in the cluster's.
func (a *Account) checkShares(k key, room, n, crowd int) Scope {
	part := clientShare
	if k.Cluster != "" {
		part = memberShare
		held := a.used[key{k.resource, Owner{Cluster: k.Cluster, Service: k.Service}}]
		room = share(room, held, a.partOf(held, k, crowd))
		if room < n {
			return Cluster
		}
	}
	if k.Client.IsValid() && share(room, a.used[k], part) < n {
		return Client
	}
	return Granted
}

// partOf returns the part that a cluster or service may have when one of its clients asks. held is what that group has, and crowd the
// number of clients of the service.
func (a *Account) partOf(held int, client key, crowd int) float64 {
	isCrowded := float64(crowd) >= crowdPart*float64(held)
	if client.Client.IsValid() && !isCrowded && float64(a.used[client]) < modestPart*float64(held) {
		return modestShare
	}
	return groupShare
}

// share returns how much more a holder may take, if it may have a part of what the others leave. The first unit is always allowed.
func share(room, held int, part float64) int {
	return max(int(part*float64(room+held)), min(room, 1)) - held
}

// Force charges what cannot be refused, such as a listener.
func (a *Account) Force(r Resource, o Owner, n int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.add(r, o, n)
}

// Return gives back what was taken.
func (a *Account) Return(r Resource, o Owner, n int) {
	if n != 0 {
		a.Force(r, o, -n)
	}
}

func (a *Account) add(r Resource, o Owner, n int) {
	a.totals[r] += n
	if o.Client.IsValid() {
		after := addTo(a.used, key{r, o}, n)
		if before := after - n; (before == 0) != (after == 0) {
			addTo(a.clients, key{r, Owner{Service: o.Service}}, cmp.Compare(n, 0))
		}
	}
	if o.Cluster != "" {
		addTo(a.used, key{r, Owner{Cluster: o.Cluster}}, n)
	}
	if o.Service == "" {
		return
	}

	addTo(a.used, key{r, Owner{Service: o.Service}}, n)
	if o.Cluster != "" {
		addTo(a.used, key{r, Owner{Cluster: o.Cluster, Service: o.Service}}, n)
	}
	if o.Client.IsValid() {
		addTo(a.used, key{r, Owner{Cluster: o.Cluster, Client: o.Client}}, n)
	}
}

// addTo changes a counter, and returns it. Those at zero take no memory.
func addTo(counters map[key]int, k key, n int) int {
	sum := counters[k] + n
	if sum == 0 {
		delete(counters, k)
	} else {
		counters[k] = sum
	}
	return sum
}

// IsPlentiful reports whether less than a quarter of a resource is in use. Uses that merely save time should end there.
func (a *Account) IsPlentiful(r Resource) bool { return a.Used(r) < a.cfg.Limits[r].Total/4 }

// Used returns how much of a resource is in use.
func (a *Account) Used(r Resource) int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.totals[r]
}
