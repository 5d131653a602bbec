package virtual

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/export"
)

// Each port of a virtual IP that routes to the local tunnel has its own port number there. The service that holds a number
// receives all connections to it, so a number never changes while its service exists.
//
// A Service stores its numbers as target ports, which all watchers read, also after a restart. With `mcs: true` that Service
// is in a tenant's namespace, where it can be edited or forged. Its numbers are therefore also stored in a reservation: an
// EndpointSlice without endpoints in the watcher's namespace. Releases without reservations use the target ports, and delete
// the reservations when they lead.

const (
	// firstNumber and lastNumber are the range in which the tunnel listens for local clients.
	firstNumber, lastNumber = 20_000, 59_999
	allNumbers              = lastNumber - firstNumber + 1

	// restFor is how long a freed port number or address is not given to another service. It covers a kube-proxy that is
	// restarting or cut off from the API server, and clients that cache DNS answers beyond their TTL.
	restFor = 10 * time.Minute

	// Reservations is the Service name in the label of all reservations. No such Service exists.
	Reservations = "isthmus-reserved-ports"
)

// owner is a port of a virtual IP.
type owner struct {
	service discovery.Key
	port    port
}

// lease keeps a number from other owners.
type lease struct {
	owner
	until time.Time
}

// leases has the numbers that are in use or resting.
type leases map[uint16]lease

func (all leases) available(o owner, n uint16) bool {
	l, leased := all[n]
	return !leased || l.owner == o
}

// Reservation returns the object that records a service's port numbers in the watcher's namespace, nil if it needs none.
func (p IPs) Reservation(service discovery.Key, namespace string) Object {
	v := p.vips[service]
	if !v.standard || !v.viaTunnel() || len(v.numbers) == 0 {
		return nil
	}
	slice := emptySlice(namespace, "ports-"+Name(service), Reservations, discoveryv1.AddressTypeIPv4)
	for _, at := range v.plan.ports {
		if n := v.numbers[at]; n != 0 {
			slice.Ports = append(slice.Ports, discoveryv1.EndpointPort{Name: new(at.String()), Protocol: new(at.kubernetes()), Port: new(int32(n))})
		}
	}
	return slice
}

// readReservations returns the reserved numbers by service.
func readReservations(all []*discoveryv1.EndpointSlice) map[discovery.Key]map[port]uint16 {
	reserved := map[discovery.Key]map[port]uint16{}
	for _, slice := range all {
		namespace, name, marked := strings.Cut(slice.Annotations[export.AnnotationCreatedFor], "/")
		if !marked {
			continue
		}
		numbers := map[port]uint16{}
		for _, o := range slice.Ports {
			if o.Name == nil || o.Port == nil || *o.Port < firstNumber || *o.Port > lastNumber {
				continue
			}
			if at, ok := parsePort(*o.Name); ok {
				numbers[at] = uint16(*o.Port)
			}
		}
		reserved[discovery.MakeKey(namespace, name)] = numbers
	}
	return reserved
}

// targetPorts returns the numbers in a Service. A port that does not route to the tunnel is its own target port.
func (x Existing) targetPorts() map[port]uint16 {
	numbers := map[port]uint16{}
	for _, o := range x.Ports[:min(len(x.Ports), maxPorts)] {
		at, to := port{discovery.TCP, uint16(o.Port)}, o.TargetPort.IntVal
		if o.Protocol == corev1.ProtocolUDP {
			at.protocol = discovery.UDP
		}
		if at.kubernetes() == o.Protocol && to != o.Port && to >= firstNumber && to <= lastNumber {
			numbers[at] = uint16(to)
		}
	}
	return numbers
}

// claims are the numbers that objects have.
type claims struct {
	trusted   map[owner]uint16 // in the watcher's namespace
	untrusted map[owner]uint16 // in tenants' namespaces
	claimants map[uint16]int   // how many untrusted claims there are to a number
	// listedIn has the namespace whose import slices send clients to a number, or "" if there are several.
	listedIn map[uint16]string
}

// isListedElsewhere reports whether a number would bring an owner the clients of another namespace.
func (c claims) isListedElsewhere(o owner, n uint16) bool {
	_, _, service := answer.SplitKey(o.service)
	namespace, _ := service.Split()
	in, isListed := c.listedIn[n]
	return isListed && in != namespace
}

// readListed returns claims.listedIn. Tenants can forge slices, so it leaves out the namespaces with the most numbers if there are
// more than the tunnel can have.
func readListed(all []*discoveryv1.EndpointSlice) map[uint16]string {
	byNamespace := map[string]map[uint16]bool{}
	for _, slice := range all {
		if byNamespace[slice.Namespace] == nil {
			byNamespace[slice.Namespace] = map[uint16]bool{}
		}
		for _, o := range slice.Ports {
			if o.Port != nil && *o.Port >= firstNumber && *o.Port <= lastNumber {
				byNamespace[slice.Namespace][uint16(*o.Port)] = true
			}
		}
	}
	fewestFirst := func(x, y string) int { return cmp.Or(len(byNamespace[x])-len(byNamespace[y]), strings.Compare(x, y)) }
	listedIn := map[uint16]string{}
	for _, namespace := range slices.SortedFunc(maps.Keys(byNamespace), fewestFirst) {
		if len(listedIn)+len(byNamespace[namespace]) > discovery.MaxVirtualPorts {
			break
		}
		for n := range byNamespace[namespace] {
			if _, isListed := listedIn[n]; isListed {
				listedIn[n] = ""
			} else {
				listedIn[n] = namespace
			}
		}
	}
	return listedIn
}

func (found *inventory) claims(listed []*discoveryv1.EndpointSlice) claims {
	c := claims{map[owner]uint16{}, map[owner]uint16{}, map[uint16]int{}, readListed(listed)}
	for service, numbers := range found.reserved {
		for at, n := range numbers {
			c.trusted[owner{service, at}] = n
		}
	}
	for service, x := range found.services {
		for at, n := range x.targetPorts() {
			if x.Standard {
				c.untrusted[owner{service, at}] = n
				c.claimants[n]++
			} else {
				c.trusted[owner{service, at}] = n
			}
		}
	}
	return c
}

// portAssignment has the inputs for numbering ports.
type portAssignment struct {
	now      time.Time
	loopback bool
	claims   claims
	previous map[discovery.Key][]discovery.VirtualPort
	leases   leases
}

// allocate gives a number to each port that may forward to the tunnel.
func (a portAssignment) allocate(vips map[discovery.Key]vip) (map[discovery.Key][]discovery.VirtualPort, leases) {
	var owners []owner
	for _, service := range slices.Sorted(maps.Keys(vips)) { // so that all watchers find the same
		if v := vips[service]; v.viaTunnel() {
			for _, at := range v.plan.ports {
				if at.protocol != discovery.SCTP { // the tunnel has no SCTP
					owners = append(owners, owner{service, at})
				}
			}
		}
	}
	previous, leased := a.renewLeases()
	if a.loopback { // each service has an address of its own
		return a.assign(owners, leased, func(o owner) uint16 { return previous[o] }, func(o owner) uint16 { return o.port.number })
	}
	return a.assign(owners, leased, append(a.claims.sources(previous, leased), func(o owner) uint16 {
		taken := len(leased) + len(a.claims.listedIn) // at most
		if taken >= allNumbers-1 {
			return 0 // until some have rested
		}
		crowded := taken+len(a.claims.claimants) >= allNumbers-1 // forged Services must not use up the range
		return firstFree(o, func(n uint16) bool {
			isClaimed := !crowded && a.claims.claimants[n] > 0
			return leased.available(o, n) && !a.claims.isListedElsewhere(o, n) && !isClaimed
		})
	})...)
}

// adopt takes the numbers that other watchers have assigned, while this one does not know all services yet.
func (a portAssignment) adopt() (map[discovery.Key][]discovery.VirtualPort, leases) {
	owners := slices.AppendSeq(slices.Collect(maps.Keys(a.claims.trusted)), maps.Keys(a.claims.untrusted))
	slices.SortFunc(owners, func(x, y owner) int { return cmp.Or(cmp.Compare(x.service, y.service), comparePorts(x.port, y.port)) })
	previous, leased := a.renewLeases()
	return a.assign(slices.Compact(owners), leased, a.claims.sources(previous, leased)...)
}

// renewLeases returns the previous numbers, and a copy of the leases in which those in use are extended.
func (a portAssignment) renewLeases() (previous map[owner]uint16, leased leases) {
	previous, leased = map[owner]uint16{}, leases{}
	for service, ports := range a.previous {
		for _, o := range ports {
			previous[owner{service, port{o.Protocol, o.Port}}] = o.At
		}
	}
	maps.Copy(leased, a.leases)
	maps.DeleteFunc(leased, func(_ uint16, l lease) bool { return !a.now.Before(l.until) })
	for _, held := range []map[owner]uint16{previous, a.claims.trusted} {
		for o, n := range held {
			leased[n] = lease{o, a.now.Add(restFor)}
		}
	}
	return previous, leased
}

// numberSource proposes a number for a port, or returns 0.
type numberSource func(owner) uint16

// sources returns where existing numbers come from, the most trustworthy first.
func (c claims) sources(previous map[owner]uint16, leased leases) []numberSource {
	return []numberSource{
		func(o owner) uint16 { return c.trusted[o] },
		func(o owner) uint16 { return only(previous[o], c.untrusted[o] == 0 || c.untrusted[o] == previous[o]) },
		func(o owner) uint16 { // written by a leader without reservations; a disputed number goes to neither side
			n := c.untrusted[o]
			l, isLeased := leased[n] // this watcher may have given it to a port whose Service has another one
			swapped := isLeased && c.trusted[l.owner] == 0 && previous[l.owner] == n && c.untrusted[l.owner] != 0
			isUndisputed := c.claimants[n] == 1 && !c.isListedElsewhere(o, n)
			return only(n, isUndisputed && (leased.available(o, n) || swapped))
		},
		func(o owner) uint16 { return previous[o] },
	}
}

// assign uses each source for all owners before the next one, and adds the numbers to leased. So neither a tenant's object nor
// a new port takes a number, or a slot among the MaxVirtualPorts, from a port that has one.
func (a portAssignment) assign(owners []owner, leased leases, sources ...numberSource) (map[discovery.Key][]discovery.VirtualPort, leases) {
	numbers, taken := map[owner]uint16{}, map[uint16]bool{}
	for _, source := range sources {
		for _, o := range owners {
			if numbers[o] != 0 || len(numbers) == discovery.MaxVirtualPorts {
				continue
			}
			switch n := source(o); {
			case n == 0:
			case a.loopback:
				numbers[o] = n
			case !taken[n]:
				numbers[o], taken[n], leased[n] = n, true, lease{o, a.now.Add(restFor)}
			}
		}
	}
	ports := map[discovery.Key][]discovery.VirtualPort{}
	for _, o := range owners {
		if n := numbers[o]; n != 0 {
			ports[o.service] = append(ports[o.service], discovery.VirtualPort{Protocol: o.port.protocol, Port: o.port.number, At: n})
		}
	}
	return ports, leased
}

// withNumbers returns the virtual IPs with the numbers of their ports.
func withNumbers(planned map[discovery.Key]vip, ports map[discovery.Key][]discovery.VirtualPort) map[discovery.Key]vip {
	vips := make(map[discovery.Key]vip, len(planned))
	for service, v := range planned {
		v.numbers = map[port]uint16{}
		for _, o := range ports[service] {
			v.numbers[port{o.Protocol, o.Port}] = o.At
		}
		vips[service] = v
	}
	return vips
}

// only returns n if ok is true, else no number.
func only(n uint16, ok bool) uint16 {
	if ok {
		return n
	}
	return 0
}

// firstFree returns a free number, of which there must be two. It is never the port itself, which would mean that the port does
// not route to the tunnel. The search for a port always starts at the same number.
func firstFree(o owner, free func(uint16) bool) uint16 {
	for i := fnvHash(string(o.service)+"/"+o.port.String()) % allNumbers; ; i = (i + 1) % allNumbers {
		if n := uint16(firstNumber + i); n != o.port.number && free(n) {
			return n
		}
	}
}
