package pull

import (
	"errors"
	"slices"

	"github.com/isthmus-dns/isthmus/gossip/part"
)

const (
	// smallPart is the size up to which the time of a pull is mostly its round trip. Such parts need little memory, too.
	smallPart = 1 << 20
	// copiesFromOne is how many parts are copied from one member at once.
	copiesFromOne = 2
)

var errGrown = errors.New("part is no longer small")

// offer is a member, and the small parts that it has.
type offer struct {
	member   string
	clusters []string
}

// Copy speeds up a start among many distant clusters, where each pull waits for its turn. The small parts of these
// heads, which a member has, are also fetched from it, beside the Parallel pulls. They stay wanted meanwhile, so a member
// that hangs delays nothing. Copy never waits.
func (p *Puller) Copy(member string, heads []*part.Head) {
	o := offer{member: member}
	for _, h := range slices.Backward(heads) { // the first ones have their turn soonest
		if h.Bytes <= smallPart {
			o.clusters = append(o.clusters, h.Cluster)
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.offers = append(p.offers, slices.Repeat([]offer{o}, copiesFromOne)...)
	p.wakeUp()
}

// copyFrom fetches the parts that no other copy has begun with, until one fails.
func (p *Puller) copyFrom(o offer) {
	for _, cluster := range o.clusters {
		w, tried := p.claim(cluster)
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
		if _, again := p.judge(cluster, w, tried, nil, false); !again {
			tried.cancel()
		}
	}
}

// claim returns a want, and how it is now. It returns each at most once.
func (p *Puller) claim(cluster string) (*want, want) {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.wants[cluster]
	if w == nil || w.ctx == nil || w.copied {
		return nil, want{}
	}
	w.copied = true
	return w, *w
}
