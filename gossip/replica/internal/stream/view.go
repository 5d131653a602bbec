package stream

import (
	"fmt"
	"math"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/internal/model/ipfamily"
	"github.com/isthmus-dns/isthmus/internal/model/ledger"
)

// MaxRouting is the length of the longest routing policy, in bytes.
const MaxRouting = 64 << 10

// viewerMessage returns the description of the local cluster for agents.
func (s *Service) viewerMessage() *wire.StreamMessage {
	v := EncodeView(s.view.Load(), s.Store.Import(), s.Forget)
	v.Access = EncodeAccess(s.Store.Identity.Ledger(), s.access.Load().GetMembers())
	return &wire.StreamMessage{Body: &wire.StreamMessage_Viewer{Viewer: v}}
}

// EncodeAccess returns a ledger, and the members of the clusterset that are not in the table.
func EncodeAccess(l *ledger.Ledger, members []string) *wire.Access {
	a := &wire.Access{Records: l.Records(), Members: members}
	for _, r := range l.Configured() {
		a.Revoked = append(a.Revoked, r.String())
	}
	return a
}

// SetUnlisted sends agents the member clusters that are not in the table, and any changes of the ledger.
func (s *Service) SetUnlisted(members []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sendAccess(members)
}

// NotifyAccess notifies agents if the ledger has changed.
func (s *Service) NotifyAccess() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sendAccess(s.access.Load().GetMembers())
}

func (s *Service) sendAccess(members []string) {
	now := EncodeAccess(s.Store.Identity.Ledger(), members)
	if before := s.access.Swap(now); !proto.Equal(before, now) {
		s.updates.add(s.viewerMessage())
	}
}

// EncodeView returns a view with what the cluster accepts and how long it keeps it.
func EncodeView(v *discovery.Viewer, im *part.Import, forget time.Duration) *wire.Viewer {
	return &wire.Viewer{
		Cluster: v.Cluster, Network: v.Network, Locality: part.EncodeLocality(v.Locality), Routing: v.Routing,
		Import: im.Encode(), ForgetSeconds: uint64(forget / time.Second), VirtualIps: uint32(v.VirtualIPs),
		Taken: v.Taken, RequireTunnel: v.RequireTunnel, CloseDenied: v.CloseDenied, AccessLog: v.AccessLog,
		KeepIdentitiesSeconds: uint32(v.KeepIdentities / time.Second), RequestRules: v.RequestRules,
		IpFamilies: uint32(v.IPFamilies), RestrictReports: v.RestrictReports, Publish: v.Publish,
	}
}

// SetImport changes what is accepted, here and by our agents.
func (s *Service) SetImport(im part.Import) error {
	if err := im.Validate(); err != nil {
		return err
	}
	held := s.Store.Heads()
	s.Store.SetImport(&im)
	s.updates.add(s.viewerMessage())
	for _, h := range held {
		if !im.Accepts(h.Cluster) && !h.Retired && h.Cluster != s.cluster { // for agents that can't read the pattern
			s.updates.add(forgetMessage(h.Cluster))
		}
	}
	return nil
}

// DecodeView is the inverse of EncodeView, without the rules.
func DecodeView(w *wire.Viewer) (*discovery.Viewer, error) {
	v := &discovery.Viewer{
		Cluster: w.GetCluster(), Network: w.GetNetwork(), Locality: part.DecodeLocality(w.GetLocality()), Routing: w.GetRouting(),
		VirtualIPs: discovery.VirtualIPs(min(w.GetVirtualIps(), math.MaxUint8)), Taken: w.GetTaken(), RequireTunnel: w.GetRequireTunnel(),
		CloseDenied: w.GetCloseDenied(), AccessLog: w.GetAccessLog(), KeepIdentities: time.Duration(w.GetKeepIdentitiesSeconds()) * time.Second,
		RequestRules: w.GetRequestRules(), IPFamilies: ipfamily.Decode(w.GetIpFamilies()), RestrictReports: w.GetRestrictReports(),
		Publish: w.GetPublish(),
	}
	if len(v.Routing) > MaxRouting {
		return nil, fmt.Errorf("viewer: routing policy of %d bytes: %w", len(v.Routing), part.ErrTooLarge)
	}
	if len(v.Taken) > discovery.MaxTaken {
		return nil, fmt.Errorf("viewer: taken addresses of %d bytes: %w", len(v.Taken), part.ErrTooLarge)
	}
	record := discovery.Cluster{Name: v.Cluster, Network: v.Network, Locality: v.Locality}
	if err := record.Validate(); err != nil {
		return nil, fmt.Errorf("viewer: %w", err)
	}
	return v, nil
}

// View returns the description of the local cluster.
func (s *Service) View() *discovery.Viewer { return s.view.Load() }

// SetView changes the description of the local cluster and sends it to agents.
func (s *Service) SetView(v discovery.Viewer) {
	if *s.view.Load() == v { // the pointer, too, stays the same
		return
	}
	s.view.Store(&v)
	s.changed.Notify()
	s.updates.add(s.viewerMessage())
}
