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
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/discovery/probe"
	"github.com/isthmus-dns/isthmus/internal/model/access"
	"github.com/isthmus-dns/isthmus/internal/model/pods"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
	"github.com/isthmus-dns/isthmus/internal/tunnel/socket"
)

// gate authorizes incoming connections by the local cluster's records, which remote clusters also have. Its errors appear in the
// client cluster's log.
type gate struct {
	answer.Source
	members Members
	pods    *pods.Index
	// isOutdated reports that the local records may lack changes. It may be nil.
	isOutdated func() bool
	// isAffine reports that the local routing policy keeps the clients of a service with their server. It may be nil.
	isAffine func(discovery.Key) bool
}

// Accept implements proxy.Gate.
func (g gate) Accept(cluster string, to proxy.Target) (proxy.Server, error) {
	all, err := g.Servers(cluster, to)
	if err != nil {
		return proxy.Server{}, err
	}
	return all[0], nil
}

// Admit implements proxy.MemberGate.
func (g gate) Admit(cluster string) error {
	if err := checkMember(g.members, cluster); err != nil {
		return err
	}
	if viewer := g.Viewer(); viewer != nil {
		return checkNotRetired(g.members, viewer.Cluster)
	}
	return nil
}

// export returns the local export that a member cluster asks for.
func (g gate) export(cluster string, to proxy.Target) (*discovery.Service, error) {
	viewer := g.Viewer()
	if viewer == nil {
		return nil, errors.New("this tunnel has just started and does not know its cluster yet")
	}
	s, local := g.Table.Service(viewer.Cluster, discovery.Key(to.Service)), cluster == viewer.Cluster
	if !local { // local clients do not depend on the clusterset
		if err := g.Admit(cluster); err != nil {
			return nil, err
		}
	}
	switch {
	case s == nil:
		return nil, errors.New("it is not exported here: annotate the Service with isthmus.dev/export=true")
	case !local && !s.AcceptsTunnel():
		return nil, errors.New("it is not behind the tunnel: set isthmus.dev/gateway=tunnel on the Service, or `expose: tunnel` in watcher.yaml")
	}
	return s, nil
}

// Authorize implements proxy.Authorizer.
func (g gate) Authorize(c access.Client, to proxy.Target, probe bool) access.Decision {
	s, err := g.export(c.Cluster, to)
	if err != nil {
		return access.Decision{Outcome: access.Failed, Reason: err.Error()}
	}
	p := s.Policy(g.Viewer().Cluster)
	if probe && p.IsVisibleTo(c.Cluster) {
		return access.Decision{Outcome: access.Allowed}
	}
	return p.Decide(c)
}

// Revoked implements proxy.Authorizer. A connection stays if its Service moves to another gateway, or its cluster is unreachable.
func (g gate) Revoked(c access.Client, to proxy.Target) string {
	viewer := g.Viewer()
	if viewer == nil || !viewer.CloseDenied || discovery.FindCluster(*g.Table.Records(), viewer.Cluster) == nil {
		return ""
	}
	s := g.Table.Service(viewer.Cluster, discovery.Key(to.Service))
	if s == nil || isWithdrawn(s) {
		return "the export was withdrawn"
	}
	if v := s.Policy(viewer.Cluster).Decide(c); !v.Admits() {
		return v.Reason
	}
	return ""
}

func isWithdrawn(s *discovery.Service) bool {
	return len(s.ClusterIPs) > 0 && !isConnectable(s.ClusterIPs[0])
}

// isConnectable is false for the address that the publisher gives to a withdrawn export while it withholds its removal.
func isConnectable(a netip.Addr) bool { return discovery.Fit(a) || a.IsLoopback() }

// Servers implements proxy.FailoverGate, for a client that Authorize has admitted.
func (g gate) Servers(cluster string, to proxy.Target) (all []proxy.Server, _ error) {
	s, err := g.export(cluster, to)
	if err != nil {
		return nil, err
	}
	if findPort(s, to) == nil {
		return nil, fmt.Errorf("it has no %s port %d", protocol(to), to.Port)
	}
	addrs, err := serversOf(s, to)
	hasListedPods := err == nil && (s.OwnPods || to.Subset != "")
	listsMachines := s.Kind == discovery.KindExternal // only to translate their ports
	if usesPods(s, to) && !listsMachines || hasListedPods {
		addrs, err = g.allowForOutdatedPods(s, to, addrs)
	}
	if err != nil {
		return nil, err
	}
	for _, a := range addrs {
		if isConnectable(a.Addr()) {
			all = append(all, proxy.Server{Addr: a, WantsClient: s.ProxyProtocol, NoTLVs: s.ProxyNoTLVs})
		}
	}
	if len(all) == 0 {
		return nil, errors.New("its export was just removed, or its address belongs to this machine or a metadata service")
	}

	all[0].Overrides = usesPods(s, to) && all[0].Addr.Addr() == safeClusterIP(s)
	return all, nil
}

// podsBeforeClusterIP returns how many listed Pods are tried first. The others stay behind the ClusterIP, because without the API
// server that is outdated too.
func (g gate) podsBeforeClusterIP(s *discovery.Service) int {
	switch {
	case g.isOutdated == nil || !g.isOutdated():
		return 2 // a cluster has three seconds to accept, and each may take one
	case s.ClientAffinity, g.isAffine != nil && g.isAffine(s.Key()):
		return 1 // the client's own, because kube-proxy sees only the tunnel's address
	}
	return 0
}

// allowForOutdatedPods corrects a record's Pods, which only the leading watcher updates. It drops those whose address has gone to
// another namespace, and adds the ClusterIP where that is safe, because kube-proxy does not depend on the watchers.
func (g gate) allowForOutdatedPods(s *discovery.Service, to proxy.Target, addrs []netip.AddrPort) ([]netip.AddrPort, error) {
	addrs = slices.DeleteFunc(addrs, func(a netip.AddrPort) bool { return g.pods.IsForeign(a.Addr(), s.Namespace) })
	if ip := safeClusterIP(s); usesPods(s, to) && ip.IsValid() {
		addrs = slices.Insert(addrs, min(len(addrs), g.podsBeforeClusterIP(s)), netip.AddrPortFrom(ip, to.Port))
	}
	if len(addrs) == 0 {
		return nil, errNoEndpoint
	}
	return addrs, nil
}

// safeClusterIP returns one that reaches the Pods which a record lists, and never the tunnel. It is invalid if there is none.
func safeClusterIP(s *discovery.Service) netip.Addr {
	switch {
	case s.Pods == nil:
		return netip.Addr{}
	case s.Pods.BesideClusterIP && len(s.ClusterIPs) > 0:
		return s.ClusterIPs[0]
	}
	return s.Pods.BackendIP
}

// healthCheckTimeout is that of a slow readiness probe.
const healthCheckTimeout = 3 * time.Second

// HealthCheck implements proxy.CheckingGate.
func (g gate) HealthCheck(to proxy.Target) proxy.HealthCheck {
	s := g.Table.Service(g.Viewer().Cluster, discovery.Key(to.Service))
	if s == nil || s.Check == nil || s.Check.Port != to.Port || to.UDP {
		return nil
	}
	return func(ctx context.Context, conn net.Conn) error {
		if s.Check.Check != discovery.CheckTCP { // the server sees this connection, and would log a reset
			socket.Linger(conn, -1)
		}
		return probe.CheckConnection(ctx, conn, *s.Check, healthCheckTimeout)
	}
}

func checkMember(members Members, cluster string) error {
	if err := checkNotRetired(members, cluster); err != nil {
		return err
	}
	if !members.IsMember(cluster) {
		return fmt.Errorf("cluster %s has not joined the clusterset here: check with `isthmus status` that its watchers reach ours", cluster)
	}
	return nil
}

func checkNotRetired(members Members, cluster string) error {
	if members.Retired(cluster) {
		return fmt.Errorf("cluster %s was retired: run `isthmus retire %s --undo` to let it rejoin", cluster, cluster)
	}
	return nil
}

// usesPods reports whether a connection goes to any of the Pods that a record lists.
func usesPods(s *discovery.Service, to proxy.Target) bool {
	return s.Pods != nil && to.Member == "" && to.Subset == "" && !isWithdrawn(s)
}

// serversOf returns where to connect for a port that the service has, in the order to try.
func serversOf(s *discovery.Service, to proxy.Target) (all []netip.AddrPort, _ error) {
	listed := s.Pods
	switch {
	case to.Subset != "":
		subset := s.Subset(to.Subset)
		if subset == nil || isWithdrawn(s) {
			return nil, fmt.Errorf("it has no subset %.80q", to.Subset)
		}
		listed = &discovery.Pods{Groups: subset.Groups}
	case !usesPods(s, to):
		addrs, err := serverAddrs(s, to.Member)
		for _, a := range addrs {
			all = append(all, netip.AddrPortFrom(a, to.Port))
		}
		return all, err
	}
	all = listed.At(slices.Index(s.Ports, *findPort(s, to)))
	if len(all) == 0 {
		return nil, errNoEndpoint
	}
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	if s.ClientAffinity {
		moveOwnToFront(all, to.Client.Addr())
	}
	return all, nil
}

// moveOwnToFront puts the server first that an affine client gets, whatever their order.
func moveOwnToFront(servers []netip.AddrPort, client netip.Addr) {
	draw := locality.DrawFor(locality.ClientHash(client))
	for i, at := range servers {
		if draw.Better(locality.ClientHash(at.Addr()), 1) {
			servers[0], servers[i] = at, servers[0]
		}
	}
}

var errNoEndpoint = errors.New("none of its endpoints is ready")

// clusterIPTries is how often a ClusterIP is tried at most. kube-proxy picks an endpoint for each attempt.
const clusterIPTries = 3

// serverAddrs returns the addresses to try for a service or one of its members: the ClusterIP, or ready endpoints in random order.
func serverAddrs(s *discovery.Service, member string) (addrs []netip.Addr, _ error) {
	if member == "" && len(s.ClusterIPs) > 0 {
		return slices.Repeat(s.ClusterIPs[:1], int(min(max(s.Ready(), 1), clusterIPTries))), nil
	}
	if member != "" {
		if s = answer.MemberOf(s, member); s == nil {
			return nil, fmt.Errorf("it has no member %.80q", member)
		}
	}
	if addrs = s.ServingEndpoints(); len(addrs) == 0 {
		return nil, errNoEndpoint
	}
	rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
	return addrs, nil
}

func protocol(to proxy.Target) discovery.Protocol {
	if to.UDP {
		return discovery.UDP
	}
	return discovery.TCP
}
