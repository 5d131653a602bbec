package discovery

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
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

// apply writes the hosts of a cluster's update.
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
