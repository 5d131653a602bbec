package part

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
)

// HostKey returns the key of a host's record. Releases that know no hosts relay such items unread.
func HostKey(k discovery.HostKey) string { return "h/" + k.Namespace + "/" + k.Name }

// ParseHostKey is the inverse of HostKey. ok is false for other records.
func ParseHostKey(key string) (k discovery.HostKey, ok bool) {
	rest, ok := strings.CutPrefix(key, "h/")
	if ok {
		k.Namespace, k.Name, ok = strings.Cut(rest, "/")
	}
	return k, ok
}

// EncodeHost returns a host's record.
func EncodeHost(h *discovery.Host) ([]byte, error) {
	w := &wire.Host{
		Object: h.Object, Addresses: convert(h.Addresses, netip.Addr.AsSlice), Balancers: h.Balancers, Inner: convert(h.Inner, netip.Addr.AsSlice),
		Held: h.IsHeld, Unready: h.Unready, Priority: h.Priority, Weight: h.Weight, Since: h.Since,
		FollowsRedirect: h.FollowsRedirect, Forwarded: h.IsForwarded, EmptyBackends: h.EmptyBackends, HasReadyBackend: h.HasReadyBackend,
		Check: &wire.ServerCheck{Port: uint32(h.Check.Port), Check: uint32(h.Check.Check), Secure: h.Check.Secure, Path: h.Check.Path},
	}
	if h.ServerName != h.Name {
		w.ServerName = h.ServerName
	}
	return deterministic.Marshal(w)
}

// decodeHost is the inverse of EncodeHost, and validates the record.
func decodeHost(key discovery.HostKey, value []byte) (*discovery.Host, error) {
	var w wire.Host
	if err := proto.Unmarshal(value, &w); err != nil {
		return nil, fmt.Errorf("record: %w", err)
	}
	d, c, name := &decoder{}, w.GetCheck(), strings.Clone(key.Name) // the key shares its memory with a whole bucket
	h := &discovery.Host{
		Name: name, Namespace: intern(key.Namespace), Object: w.Object, ServerName: cmp.Or(w.ServerName, name),
		Addresses: convert(w.Addresses, d.addr), Balancers: w.Balancers, Inner: convert(w.Inner, d.addr),
		IsHeld: w.Held, Unready: w.Unready, Priority: w.Priority, Weight: w.Weight, Since: w.Since,
		FollowsRedirect: w.FollowsRedirect, IsForwarded: w.Forwarded, EmptyBackends: w.EmptyBackends, HasReadyBackend: w.HasReadyBackend,
		Check: discovery.ServerCheck{Port: d.port(c.GetPort()), Check: discovery.Check(clampEnum(c.GetCheck())), Secure: c.GetSecure(), Path: c.GetPath()},
	}
	if h.Check.Check > discovery.CheckHTTP { // of a later release
		h.Check = discovery.ServerCheck{Port: h.Check.Port, Check: discovery.CheckTCP}
	}
	return h, cmp.Or(d.err, h.Validate())
}
