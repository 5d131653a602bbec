package part

import (
	"bytes"
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// headDomain is the prefix of what is signed. See trust.Identity.Sign.
const headDomain = "isthmus head v1\n"

// MaxEpoch is the highest valid epoch. It is far below overflow.
const MaxEpoch = 1 << 62

// maxHead bounds an encoded head, in bytes: three names, two UIDs and numbers.
const maxHead = 1 << 10

// Errors about received data. They are sentinels so that each has a metric label.
var (
	ErrMalformed = errors.New("head is malformed")
	ErrImpostor  = errors.New("head is not signed by a watcher of its cluster")
	ErrTooLarge  = errors.New("part is larger than the limits allow")
	ErrRoot      = errors.New("content does not match the signed root hash")
	ErrLayout    = errors.New("its services use the format of a later version: upgrade this cluster")
)

// Head is a part's version, signed by a watcher of its cluster.
type Head struct {
	*wire.Head
	Signed *wire.SignedHead // with its chain, though most heads travel without
}

// Version returns the head's epoch and sequence number.
func (h *Head) Version() discovery.Version { return VersionOf(h.Head) }

// VersionOf returns the epoch and sequence number of a head that may be unverified.
func VersionOf(w *wire.Head) discovery.Version {
	return discovery.Version{Epoch: w.GetEpoch(), Seq: w.GetSeq()}
}

// NewerThan reports whether h has a newer version than o, or a later heartbeat of the
// same one. Any head is newer than none.
func (h *Head) NewerThan(o *Head) bool {
	if o == nil {
		return true
	}
	if h.Version() != o.Version() {
		return o.Version().Less(h.Version())
	}
	return h.Heartbeat > o.Heartbeat
}

// Describes reports whether the head is about this part.
func (h *Head) Describes(p *Part) bool {
	return h.Layout == 0 && bytes.Equal(h.Root, p.root[:]) && int(h.Items) == p.Items && h.Bytes == uint64(p.Bytes)
}

// Bare returns the signed head without its chain, for peers that know the key.
func (h *Head) Bare() *wire.SignedHead {
	return &wire.SignedHead{Head: h.Signed.Head, KeyId: h.Signed.KeyId, Signature: h.Signed.Signature}
}

// Describe sets what a head says of its part.
func (p *Part) Describe(w *wire.Head) {
	w.Root, w.Items, w.Bytes = p.root[:], uint32(p.Items), uint64(p.Bytes)
}

// Sign signs a head of the local cluster.
func Sign(identity *trust.Identity, w *wire.Head) (*Head, error) {
	encoded, err := deterministic.Marshal(w)
	if err != nil {
		return nil, fmt.Errorf("head: %w", err)
	}
	s, err := identity.Sign(append([]byte(headDomain), encoded...))
	if err != nil {
		return nil, err
	}
	return &Head{w, &wire.SignedHead{Head: encoded, KeyId: s.KeyID, Signature: s.Sig, Chain: s.Chain}}, nil
}

// ReadHead decodes a head and checks its form. Its signature is still to be verified.
func ReadHead(signed *wire.SignedHead) (*wire.Head, error) {
	w := &wire.Head{}
	if n := len(signed.GetHead()); n == 0 || n > maxHead || proto.Unmarshal(signed.Head, w) != nil {
		return nil, ErrMalformed
	}
	if discovery.ValidLabel(w.Cluster) != nil || w.Layout == 0 && len(w.Root) != len(digest{}) || w.Epoch == 0 || w.Epoch > MaxEpoch || len(w.Uid) > 128 {
		return nil, ErrMalformed
	}
	if len(w.Instance) > discovery.MaxUID || w.Tenure > w.Epoch {
		return nil, ErrMalformed
	}
	if w.Retired && (w.Items != 0 || w.Layout != 0 || !bytes.Equal(w.Root, Empty.root[:])) {
		return nil, ErrMalformed
	}
	return w, nil
}

// Verify checks the signature of a head that ReadHead has decoded. The error is
// trust.ErrUnknownKey if the head came without its chain and the key is new.
func Verify(identity *trust.Identity, w *wire.Head, s *wire.SignedHead) (*Head, error) {
	signer, err := identity.Verify(append([]byte(headDomain), s.Head...), trust.Signature{KeyID: s.KeyId, Sig: s.Signature, Chain: s.Chain})
	if err != nil {
		return nil, fmt.Errorf("head of cluster %s: %w", w.Cluster, err)
	}
	if want := (trust.ID{Clusterset: w.Clusterset, Cluster: w.Cluster, Role: trust.Watcher}); signer.ID != want {
		return nil, fmt.Errorf("cluster %s: %w: %s", w.Cluster, ErrImpostor, signer.ID)
	}
	return &Head{w, &wire.SignedHead{Head: s.Head, KeyId: s.KeyId, Signature: s.Signature, Chain: signer.Chain}}, nil
}
