package tunnel

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/access"
	"github.com/isthmus-dns/isthmus/discovery/pods"
	"github.com/isthmus-dns/isthmus/routing/answer"
	"github.com/isthmus-dns/isthmus/routing/locality"
	"github.com/isthmus-dns/isthmus/routing/probe"
	"github.com/isthmus-dns/isthmus/tunnel/link"
	"github.com/isthmus-dns/isthmus/tunnel/proxy"
)

// The gate decides at the server's end of the tunnel. For each connection, the proxy calls Authorize to check the client, and then
// Servers to get the addresses to try. Both read the export's record, which the local watcher publishes.
//
// The gate's errors appear in the log of the client's cluster, beside the name of the service. "It" in their texts is that service.

// healthCheckTimeout equals the timeout of a slow readiness probe.
const healthCheckTimeout = 3 * time.Second

// gate implements proxy.Authorizer, and proxy.Gate apart from NoteUnreached, which watchingGate adds.
type gate struct {
	source  answer.Source // its Viewer has the local cluster's name and settings, and is nil until a watcher has sent them
	members Members
	pods    *pods.Index // of the local cluster
	// isOutdated reports that the local records may lack changes. It may be nil.
	isOutdated func() bool
	// isAffine reports that the local routing policy keeps the clients of a service with their server. It may be nil.
	isAffine func(discovery.Key) bool
}

// Authorize implements proxy.Authorizer with the export's client rules. A probe has no client. It passes if its cluster may see the
// export.
func (g gate) Authorize(c access.Client, to proxy.Target, isProbe bool) access.Decision {
	s, err := g.findExport(c.Cluster, to)
	if err != nil {
		return access.Decision{Outcome: access.Failed, Reason: err.Error()}
	}

	policy := s.Policy(g.source.Viewer().Cluster)
	if isProbe && policy.IsVisibleTo(c.Cluster) {
		return access.Decision{Outcome: access.Allowed}
	}
	return policy.Decide(c)
}

// findExport returns the local export for a target, or why the client's cluster cannot connect to it.
func (g gate) findExport(clientCluster string, to proxy.Target) (*discovery.Service, error) {
	viewer := g.source.Viewer()
	if viewer == nil {
		return nil, errors.New("this tunnel has just started and does not know its cluster yet")
	}
	s := g.source.Table.Service(viewer.Cluster, discovery.Key(to.Service))

	isRemote := clientCluster != viewer.Cluster
	if isRemote { // local clients do not depend on the clusterset
		if err := g.Admit(clientCluster); err != nil {
			return nil, err
		}
	}

	switch {
	case s == nil:
		return nil, errors.New("it is not exported here: annotate the Service with isthmus.dev/export=true")
	case isRemote && !s.AcceptsTunnel():
		return nil, errors.New(
			"it is not behind the tunnel: set isthmus.dev/gateway=tunnel on the Service, or `expose: tunnel` in watcher.yaml",
		)
	}
	return s, nil
}

// Admit implements proxy.Gate. The remote cluster must be a member of the clusterset, and the local one must not be retired.
func (g gate) Admit(cluster string) error {
	if err := checkMember(g.members, cluster); err != nil {
		return err
	}
	if viewer := g.source.Viewer(); viewer != nil {
		return checkNotRetired(g.members, viewer.Cluster)
	}
	return nil
}

// checkMember refuses a cluster that is retired, or has not joined. Keep the beginning of both errors: the tunnels of
// 4da71871 match it.
func checkMember(members Members, cluster string) error {
	if err := checkNotRetired(members, cluster); err != nil {
		return err
	}
	if !members.IsMember(cluster) {
		return fmt.Errorf("cluster %s has not joined the clusterset here: check with `isthmus status` that its watchers reach ours",
			cluster)
	}
	return nil
}

func checkNotRetired(members Members, cluster string) error {
	if members.Retired(cluster) {
		return fmt.Errorf("cluster %s was retired: run `isthmus retire %s --undo` to let it rejoin", cluster, cluster)
	}
	return nil
}

// Revoked implements proxy.Authorizer. It returns why an open connection must be closed, or "" if it may stay. It checks less
// than Authorize: a connection stays if its Service moves to another gateway, or the client's cluster is unreachable.
func (g gate) Revoked(c access.Client, to proxy.Target) string {
	viewer := g.source.Viewer()
	if viewer == nil || !viewer.CloseDenied { // closing open connections is a setting of the cluster
		return ""
	}
	if discovery.FindCluster(*g.source.Table.Records(), viewer.Cluster) == nil { // without local records, all exports would look withdrawn
		return ""
	}

	s := g.source.Table.Service(viewer.Cluster, discovery.Key(to.Service))
	if s == nil || s.Withdrawn {
		return "the export was withdrawn"
	}
	if decision := s.Policy(viewer.Cluster).Decide(c); !decision.Admits() {
		return decision.Reason
	}
	return ""
}

// isConnectable reports whether the tunnel may dial an address as a local server. Link-local addresses and metadata services fail.
func isConnectable(a netip.Addr) bool { return discovery.Fit(a) || a.IsLoopback() }

// Servers implements proxy.Gate. It returns the servers to try, in order, for a client that Authorize has admitted.
func (g gate) Servers(cluster string, to proxy.Target) (servers []proxy.Server, _ error) {
	s, err := g.findExport(cluster, to)
	if err != nil {
		return nil, err
	}
	if findPort(s, to) == nil {
		return nil, fmt.Errorf("it has no %s port %d", protocolOf(to), to.Port)
	}

	addrs, err := g.addressesToTry(s, to)
	if err != nil {
		return nil, err
	}
	for _, a := range addrs {
		if isConnectable(a.Addr()) {
			servers = append(servers, proxy.Server{
				Addr: a, WantsClient: s.ProxyHeader != discovery.ProxyOff, NoTLVs: s.ProxyHeader == discovery.ProxyNoTLVs,
			})
		}
	}
	if len(servers) == 0 {
		return nil, errors.New("its address belongs to this machine or a metadata service")
	}

	// For an HTTP request, the client's tunnel may have chosen a Pod from its copy of the record, which the proxy would try first.
	// But a ClusterIP ahead of all listed Pods means that the list is unreliable, so the ClusterIP overrides that choice.
	servers[0].Overrides = usesListedPods(s, to) && servers[0].Addr.Addr() == safeClusterIP(s)
	return servers, nil
}

// HealthCheck implements proxy.Gate. It returns the check that an export's owner has set for a port, or nil.
func (g gate) HealthCheck(to proxy.Target) proxy.HealthCheck {
	s := g.source.Table.Service(g.source.Viewer().Cluster, discovery.Key(to.Service))
	if s == nil || s.Check == nil || s.Check.Port != to.Port || to.UDP {
		return nil
	}
	return func(ctx context.Context, conn net.Conn) error {
		if s.Check.Check != discovery.CheckTCP {
			link.EndRegularlyOnClose(conn) // the server sees this connection, and would log a reset
		}
		return probe.CheckConnection(ctx, conn, *s.Check, healthCheckTimeout)
	}
}

// clusterIPTries is how often a ClusterIP is tried at most. kube-proxy may pick another endpoint for each attempt.
const clusterIPTries = 3

var errNoEndpoint = errors.New("none of its endpoints is ready")

// serversOf returns a target's addresses in the order to try. The service must have the target's port. serversOf needs only the
// record, which remote clusters have too, so the client's end also uses it.
func serversOf(s *discovery.Service, to proxy.Target) ([]netip.AddrPort, error) {
	switch {
	case s.Withdrawn:
		return nil, errors.New("its export was just removed")

	case to.Subset != "":
		subset := s.Subset(to.Subset)
		if subset == nil {
			return nil, fmt.Errorf("it has no subset %.80q", to.Subset)
		}
		return orderPods(s, &discovery.Pods{Groups: subset.Groups}, to)

	case to.Member != "":
		member := answer.MemberOf(s, to.Member)
		if member == nil {
			return nil, fmt.Errorf("it has no member %.80q", to.Member)
		}
		return shuffledEndpoints(member, to.Port)

	case usesListedPods(s, to):
		return orderPods(s, s.Pods, to)

	case len(s.ClusterIPs) > 0:
		tries := min(max(s.Ready(), 1), clusterIPTries)
		return slices.Repeat([]netip.AddrPort{netip.AddrPortFrom(s.ClusterIPs[0], to.Port)}, int(tries)), nil
	}
	return shuffledEndpoints(s, to.Port)
}

// usesListedPods reports whether the tunnel chooses among all Pods that a record lists, instead of leaving that to kube-proxy.
// A record lists them if its ClusterIP may route back to the tunnel, or the tunnel chooses a Pod for each HTTP request. An external
// service lists its machines as Pods if its ports are translated.
func usesListedPods(s *discovery.Service, to proxy.Target) bool {
	isWholeService := to.Member == "" && to.Subset == ""
	return s.Pods != nil && isWholeService && !s.Withdrawn
}

// shuffledEndpoints returns the ready endpoints of a service without a ClusterIP, in random order.
func shuffledEndpoints(s *discovery.Service, port uint16) (servers []netip.AddrPort, _ error) {
	for _, a := range s.ServingEndpoints() {
		servers = append(servers, netip.AddrPortFrom(a, port))
	}
	if len(servers) == 0 {
		return nil, errNoEndpoint
	}
	rand.Shuffle(len(servers), func(i, j int) { servers[i], servers[j] = servers[j], servers[i] })
	return servers, nil
}

// orderPods returns the addresses of some Pods for the target's port, in random order unless the Service has client affinity.
func orderPods(s *discovery.Service, listed *discovery.Pods, to proxy.Target) ([]netip.AddrPort, error) {
	portIndex := slices.Index(s.Ports, *findPort(s, to))
	servers := listed.At(portIndex)
	if len(servers) == 0 {
		return nil, errNoEndpoint
	}

	rand.Shuffle(len(servers), func(i, j int) { servers[i], servers[j] = servers[j], servers[i] })
	if s.ClientAffinity {
		moveAffineServerFirst(servers, to.Client.Addr())
	}
	return servers, nil
}

// moveAffineServerFirst puts the client's own server first. Rendezvous hashing selects it, whatever the order of the servers.
func moveAffineServerFirst(servers []netip.AddrPort, client netip.Addr) {
	draw := locality.DrawFor(locality.ClientHash(client))
	for i, server := range servers {
		const weight = 1                                             // the same for all servers
		if draw.Better(locality.ClientHash(server.Addr()), weight) { // better than all earlier servers
			servers[0], servers[i] = server, servers[0]
		}
	}
}

// addressesToTry returns the result of serversOf, corrected with what only the local cluster knows. Only the leading watcher
// updates the record, so the addresses of its Pods are outdated while none leads.
func (g gate) addressesToTry(s *discovery.Service, to proxy.Target) ([]netip.AddrPort, error) {
	addrs, err := serversOf(s, to)
	switch {
	case usesListedPods(s, to) && s.Kind != discovery.KindExternal:
		// An error means that no Pod is listed. That may be outdated too, so the ClusterIP still gets a chance.
		return g.podsAndClusterIP(s, to, addrs)
	case err != nil:
		return nil, err
	case s.OwnPods || to.Subset != "": // the Pods of a headless Service, or of a subset
		return g.dropForeignPods(s, addrs)
	}
	return addrs, nil // a ClusterIP, or endpoints that need not be Pods
}

// dropForeignPods removes the addresses that now belong to Pods in another namespace. It fails if none is left.
func (g gate) dropForeignPods(s *discovery.Service, addrs []netip.AddrPort) ([]netip.AddrPort, error) {
	addrs = slices.DeleteFunc(addrs, func(a netip.AddrPort) bool { return g.pods.IsForeign(a.Addr(), s.Namespace) })
	if len(addrs) == 0 {
		return nil, errNoEndpoint
	}
	return addrs, nil
}

// podsAndClusterIP returns the listed Pods that are not foreign, and a safe ClusterIP, because kube-proxy needs no watcher.
func (g gate) podsAndClusterIP(s *discovery.Service, to proxy.Target, listed []netip.AddrPort) ([]netip.AddrPort, error) {
	addrs, err := g.dropForeignPods(s, listed)
	if ip := safeClusterIP(s); ip.IsValid() { // even if no Pod is left
		return slices.Insert(addrs, min(len(addrs), g.podsBeforeClusterIP(s)), netip.AddrPortFrom(ip, to.Port)), nil
	}
	return addrs, err
}

// podsBeforeClusterIP returns how many listed Pods are tried before the ClusterIP. The remaining Pods are still tried after it,
// because the ClusterIP can fail too: kube-proxy is outdated while the API server is down.
func (g gate) podsBeforeClusterIP(s *discovery.Service) int {
	isOutdated := g.isOutdated != nil && g.isOutdated()
	if !isOutdated {
		return 2 // the client waits 3 s for this cluster, and each server may take 1 s, so the ClusterIP must be among the first three
	}

	hasAffinity := s.ClientAffinity || (g.isAffine != nil && g.isAffine(s.Key()))
	if hasAffinity {
		return 1 // the client's own Pod, which kube-proxy cannot select, because it sees the tunnel's address instead of the client's
	}
	return 0 // kube-proxy probably knows the Pods better than the outdated record does
}

// safeClusterIP returns a ClusterIP that reaches the record's listed Pods, and never routes back to the tunnel. It returns the zero
// address if there is none.
func safeClusterIP(s *discovery.Service) netip.Addr {
	switch {
	case s.Pods == nil:
		return netip.Addr{}
	case s.Pods.BesideClusterIP && len(s.ClusterIPs) > 0: // the Service's own ClusterIP is safe
		return s.ClusterIPs[0]
	}
	return s.Pods.BackendIP // the ClusterIP of a second Service that selects the same Pods, if there is one
}
