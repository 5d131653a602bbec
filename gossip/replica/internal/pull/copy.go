package pull

import (
	"errors"
	"slices"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

const (
	// smallPart is the size up to which the time of a pull is mostly its round trip. Such parts need little memory, too.
	smallPart = 1 << 20
	// maxCopiesPerMember is how many parts are copied from one member at once.
	maxCopiesPerMember = 2
)

var errGrown = errors.New("part is no longer small")

// offer is a member, and the small parts that it has.
type offer struct {
	member   string
	clusters []string
}

// Copy speeds up startup with many distant clusters. It fetches the small parts of these heads from a member, in
// addition to the Parallel pulls. They stay requested meanwhile, so a stuck member delays nothing. Copy does not block.
func (p *Puller) Copy(member string, heads []*part.Head) {
	o := offer{member: member}
	for _, h := range slices.Backward(heads) { // the first ones have their turn soonest
		if h.Bytes <= smallPart {
			o.clusters = append(o.clusters, h.Cluster)
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.offers = append(p.offers, slices.Repeat([]offer{o}, maxCopiesPerMember)...)
	wake.Notify(p.wake)
}

// copyFrom fetches the parts that no other copy has begun with, until one fails.
func (p *Puller) copyFrom(o offer) {
	for _, cluster := range o.clusters {
		w, tried := p.claimForCopy(cluster)
		if w == nil {
			continue
		}
		a := Attempt{Cluster: cluster, Hint: Hint{Member: o.member, Has: true}, Copy: true}
		applied, err := p.pull(tried.ctx, a)
		if tried.ctx.Err() != nil { // no longer wanted
			continue
		}
		p.Source.Ended(a, applied, err)
		if err != nil {
			return
		}
		if _, again := p.planRetry(cluster, w, tried, nil, false); !again {
			tried.cancel()
		}
	}
}

// claimForCopy returns a request and a copy of its state, at most once per request.
func (p *Puller) claimForCopy(cluster string) (*request, request) {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.requests[cluster]
	if w == nil || w.ctx == nil || w.copied {
		return nil, request{}
	}
	w.copied = true
	return w, *w
}
