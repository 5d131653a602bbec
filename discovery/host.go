package discovery

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// MaxHosts is how many hosts are accepted of one cluster.
	MaxHosts = 20_000
	// MaxHostAddresses limits each list of a Host.
	MaxHostAddresses = 16
	// maxHostObject is the length of the longest kind, with a space and a name.
	maxHostObject = 300
)

// Host is a cluster's record of a published host: a name, such as that of an Ingress, that Isthmus' name servers
// resolve for visitors from outside the clusterset. It is independent of the cluster's services.
type Host struct {
	// Name is in lower case, has no final dot, and may begin with "*.".
	Name      string
	Namespace string
	// Object is the kind and name of what publishes it, such as "Ingress web".
	Object string

	// Addresses are what visitors get, together with the addresses of Balancers, the host names of load balancers.
	Addresses []netip.Addr
	Balancers []string
	// Inner are the addresses of an ingress behind NAT. Name servers in the same cluster check these,
	// because they may not reach Addresses.
	Inner []netip.Addr
	// IsHeld reports that the object has lost its addresses, and these are its last ones.
	IsHeld bool

	// Unready names a backend Service that has no ready Pod in this cluster. It is empty if all have one.
	Unready string
	// EmptyBackends names all such Services, unless they are too many.
	// HasReadyBackend reports that the host also has a backend with ready Pods.
	EmptyBackends   []string
	HasReadyBackend bool
	// IsForwarded reports that isthmus.dev/import sends the requests of each unready backend to another cluster.
	IsForwarded bool

	// Priority is as in Failover. Weight is that of the whole cluster, and 0 drains it.
	Priority, Weight uint32

	// Check is the health check of the addresses.
	// Its port is 0 if there is nothing to connect to. Without a path, any HTTP status below 500 passes.
	Check ServerCheck
	// FollowsRedirect makes a check over plain HTTP follow a redirect to HTTPS, as visitors do.
	FollowsRedirect bool
	// ServerName is the name that visitors send to the ingress. It differs from Name if they come through a CNAME.
	ServerName string

	// Since is when the namespace first published the name in any cluster, in Unix seconds.
	// The earliest namespace owns the name.
	Since int64
}

// HostKey identifies a Host within its cluster.
type HostKey struct{ Namespace, Name string }

// Key returns the key of the record.
func (h *Host) Key() HostKey { return HostKey{h.Namespace, h.Name} }

// ValidHostPattern is ValidHostname, but allows "*" as the first label.
func ValidHostPattern(s string) error {
	if domain, isWildcard := strings.CutPrefix(s, "*."); isWildcard {
		s = "x." + domain
	}
	return ValidHostname(s)
}

// Validate checks the bounds of the record.
func (h *Host) Validate() error {
	err := h.validateSyntax()
	if err == nil {
		err = h.validateLimits()
	}
	if err != nil {
		return fmt.Errorf("host %.80q: %w", h.Name, err)
	}
	return nil
}

func (h *Host) validateSyntax() error {
	err := cmp.Or(ValidHostPattern(h.Name), ValidLabel(h.Namespace), ValidHostPattern(h.ServerName), h.Check.validate())
	for _, name := range h.Balancers {
		err = cmp.Or(err, ValidHostname(name))
	}
	for _, name := range h.EmptyBackends {
		err = cmp.Or(err, ValidLabel(name))
	}
	return err
}

func (h *Host) validateLimits() error {
	texts := h.Object + h.Unready + h.Check.Path
	isUnprintable := func(r rune) bool { return r < ' ' || r > '~' }

	switch {
	case max(len(h.Addresses), len(h.Balancers), len(h.Inner)) > MaxHostAddresses:
		return fmt.Errorf("has more than %d addresses", MaxHostAddresses)
	case len(h.EmptyBackends) > MaxHostAddresses:
		return fmt.Errorf("lists more than %d backends", MaxHostAddresses)
	case max(len(h.Object), len(h.Unready)) > maxHostObject || strings.ContainsFunc(texts, isUnprintable):
		return errors.New("has a text that is too long or not printable")
	case h.Priority > MaxPriority || h.Weight > MaxWeight:
		return errors.New("has a priority or weight that is too high")
	}
	return nil
}

// HostExport is a record with its cluster.
type HostExport struct {
	Cluster string
	*Host
}

// Hosts are the records of all clusters by host name. Each list is sorted by cluster and namespace.
// No rule of `publish` has been applied to them.
type Hosts map[string][]HostExport

// hostTable is the part of a Table that has the hosts. The zero value is empty.
type hostTable struct {
	mu        sync.Mutex
	byCluster map[string]map[HostKey]*Host // guarded by mu
	byName    atomic.Pointer[Hosts]        // nil after a change until it is read
}

// Hosts returns the host records. The pointer is the same until one of them changes.
func (t *Table) Hosts() *Hosts {
	h := &t.hosts
	if all := h.byName.Load(); all != nil {
		return all
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	if all := h.byName.Load(); all != nil {
		return all
	}

	all := Hosts{}
	for cluster, records := range h.byCluster {
		for _, record := range records {
			all[record.Name] = append(all[record.Name], HostExport{cluster, record})
		}
	}
	for _, exports := range all {
		slices.SortFunc(exports, func(x, y HostExport) int {
			return cmp.Or(cmp.Compare(x.Cluster, y.Cluster), cmp.Compare(x.Namespace, y.Namespace))
		})
	}

	h.byName.Store(&all)
	return &all
}

func (h *hostTable) apply(cluster string, u *Update) {
	if !u.Whole && len(u.Hosts)+len(u.RemovedHosts) == 0 {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()

	records := h.byCluster[cluster]
	if u.Whole || records == nil {
		records = map[HostKey]*Host{}
	}
	for _, record := range u.Hosts {
		records[record.Key()] = record
	}
	for _, key := range u.RemovedHosts {
		delete(records, key)
	}

	if h.byCluster == nil {
		h.byCluster = map[string]map[HostKey]*Host{}
	}
	h.byCluster[cluster] = records
	if len(records) == 0 {
		delete(h.byCluster, cluster)
	}
	h.byName.Store(nil)
}

// A sighting is what one cluster's health checks see of the ingress of a published [Host]. A cluster often reaches its own
// load balancer by another path than visitors do: kube-proxy sends a Pod's connection straight to the ingress (KEP-1860). So
// each watcher makes a [SightingReport] from its checks, which travels in its cluster's part, and name servers combine the
// reports with their own checks.

// The limits of a SightingReport. With them, it fits the 16 KiB that watchers accept of an item.
const (
	MaxSightedClusters = 32
	MaxSightings       = 256
	MaxSightedHosts    = 256 // in all its lists
)

// SightingsFreshFor is how long a report counts after its cluster's last heartbeat, which comes every 10 s.
const SightingsFreshFor = 15 * time.Second

// SightingsKey is an address and port of a cluster's ingress, with the kind of check. A load balancer may accept connections for a dead
// ingress, so a TCP check says nothing about one by HTTP.
type SightingsKey struct {
	Cluster string
	Address netip.AddrPort
	Check   uint8 // a Check
}

// Compare orders keys by cluster first.
func (k SightingsKey) Compare(o SightingsKey) int {
	return cmp.Or(strings.Compare(k.Cluster, o.Cluster), k.Address.Compare(o.Address), cmp.Compare(k.Check, o.Check))
}

// Reach says whether an observer gets through to an ingress. The values are on the wire.
type Reach uint8

// The reaches.
const (
	ReachUnknown  Reach = iota // no check has a verdict
	Reached                    // the check of some host passes, or is refused with a 4xx status
	ReachAccepted              // none does, but the address accepts connections, as a load balancer without an ingress may
	Unreached                  // not even that
)

// IsFailure reports that the checks do not get through to the ingress.
func (r Reach) IsFailure() bool { return r == ReachAccepted || r == Unreached }

// HostID stands for a host's name. It is long enough that no tenant can find a name with the ID of another's.
type HostID uint64

// HostIDOf returns the ID of a name.
func HostIDOf(name string) HostID {
	sum := sha256.Sum256([]byte(name))
	return HostID(binary.BigEndian.Uint64(sum[:]))
}

// Sighting is what an observer sees at one key.
type Sighting struct {
	Reach Reach
	// IsInDoubt reports that it still counts as Reached, but that the last checks have all failed to connect.
	IsInDoubt bool
	// WasReached reports that Reach has been Reached at some time. Without it, the ingress may just not admit the observer.
	WasReached bool
	// Erring are the hosts that reply 5xx, or have stopped replying inside their cluster. Failing are the others that get no reply to
	// their request, or are down although the ingress is reached.
	Erring, Failing []HostID
	// IsPartial reports that the lists are cut short.
	IsPartial bool
}

// SightingReport is what one cluster sees, including its own ingresses. It is immutable.
type SightingReport map[SightingsKey]Sighting

// Equal reports whether two reports say the same.
func (r SightingReport) Equal(o SightingReport) bool {
	if len(r) != len(o) {
		return false
	}
	for key, x := range r {
		y, has := o[key]
		hasSameReach := x.Reach == y.Reach && x.IsInDoubt == y.IsInDoubt && x.WasReached == y.WasReached
		hasSameHosts := x.IsPartial == y.IsPartial && slices.Equal(x.Erring, y.Erring) && slices.Equal(x.Failing, y.Failing)
		if !has || !hasSameReach || !hasSameHosts {
			return false
		}
	}
	return true
}

// Validate checks the bounds of a report.
func (r SightingReport) Validate() error {
	clusters, hosts := map[string]bool{}, 0
	for key, s := range r {
		if !key.Address.IsValid() {
			return errors.New("sightings: an address is invalid")
		}
		clusters[key.Cluster] = true
		hosts += len(s.Erring) + len(s.Failing)
	}

	if len(clusters) > MaxSightedClusters || len(r) > MaxSightings || hosts > MaxSightedHosts {
		return fmt.Errorf("sightings: more than %d clusters, %d addresses or %d hosts", MaxSightedClusters, MaxSightings, MaxSightedHosts)
	}
	return nil
}

// SightingReports are those of all clusters, by observer.
type SightingReports map[string]SightingReport

var noSightings = &SightingReports{}

// Sightings returns what each cluster has last reported about the ingresses of published hosts, however long ago. The
// pointer is the same until a report changes.
func (t *Table) Sightings() *SightingReports {
	if all := t.sightings.Load(); all != nil {
		return all
	}
	return noSightings
}

// applySightingsLocked stores the report in a cluster's update. A whole update without one removes the old report.
func (t *Table) applySightingsLocked(cluster string, u *Update) {
	before := *t.Sightings()
	keepsReport := u.Sightings == nil && !u.Whole
	if keepsReport || u.Sightings.Equal(before[cluster]) {
		return
	}

	all := maps.Clone(before)
	all[cluster] = u.Sightings
	if len(u.Sightings) == 0 {
		delete(all, cluster)
	}
	t.sightings.Store(&all)
}
