// Package part is what one cluster publishes: its records, the hashes over them, the
// signed head, and the rules by which other clusters import it.
//
// A [Part] is a set of items (key and encoded record) in 256 buckets by key hash. A bucket's digest covers its items,
// and the root hash covers the digests. A watcher of the cluster signs the [Head], which contains the root hash. So a
// part can be verified whichever peer sent it, bucket by bucket. Digests cover ordered lists, because a relay could
// forge additive checksums.
//
// The package does no I/O and has no locks, goroutines or clocks. Parts, heads and
// selections are immutable.
package part

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"iter"
	"slices"
)

// bucketCount is fixed by the wire format. With 100,000 items a bucket has 390. So
// many are hashed again when one changes, and sent to a peer that lacks one.
const bucketCount = 256

type digest = [sha256.Size]byte

// Domain separation prefixes of the hashes.
const (
	bucketDomain = "isthmus bucket v2\n"
	rootDomain   = "isthmus root v1\n"
)

// Item is a record as its owner encoded it.
type Item struct {
	Key   string
	Value []byte
}

func byKey(a, b Item) int { return cmp.Compare(a.Key, b.Key) }

// Part is all items of one cluster at one version. A change makes a new part that
// shares the other buckets.
type Part struct {
	Items  int // number of items
	Bytes  int // length of all keys and values
	Memory int // estimate of what all of it takes, also decoded in the table, if no record is like another
	Saved  int // bytes of that which it does not take because it is compressed

	buckets [bucketCount]*bucket // never nil
	root    digest
}

// Empty is the part without items.
var Empty = func() *Part {
	p, none := &Part{}, newBucket(nil)
	for n := range p.buckets {
		p.buckets[n] = none
	}
	return p.seal()
}()

// seal computes the totals and the root hash.
func (p *Part) seal() *Part {
	p.Items, p.Bytes, p.Memory, p.Saved = 0, 0, 0, 0
	for _, b := range p.buckets {
		p.Items += int(b.items)
		p.Bytes += int(b.bytes)
		p.Memory += b.memory
		if b.packed != nil {
			p.Saved += int(b.bytes) - cap(b.packed)
		}
	}
	p.root = p.rootWith(nil, nil)
	return p
}

// rootWith returns the root that the part would have if the named buckets had other
// digests.
func (p *Part) rootWith(named, digests []byte) (root digest) {
	h := sha256.New()
	h.Write([]byte(rootDomain))
	for n, b := range p.buckets {
		if len(named) > 0 && int(named[0]) == n {
			h.Write(digests[:sha256.Size])
			named, digests = named[1:], digests[sha256.Size:]
		} else {
			h.Write(b.digest[:])
		}
	}
	h.Sum(root[:0])
	return root
}

// With returns the part that follows when items are set and keys are removed.
func (p *Part) With(changed []Item, removed []string) *Part {
	changes := make(map[string]*Item, len(changed)+len(removed)) // nil: removed
	for _, key := range removed {
		changes[key] = nil
	}
	for i := range changed {
		changes[changed[i].Key] = &changed[i]
	}
	fresh := map[int][]Item{}
	for key, it := range changes {
		n := bucketOf(key)
		if _, begun := fresh[n]; !begun {
			fresh[n] = slices.DeleteFunc(slices.Collect(p.buckets[n].unpack().all()), func(old Item) bool {
				_, changes := changes[old.Key]
				return changes
			})
		}
		if it != nil {
			fresh[n] = append(fresh[n], *it)
		}
	}
	next := &Part{buckets: p.buckets}
	for n, items := range fresh {
		slices.SortFunc(items, byKey)
		next.buckets[n] = newBucket(items)
	}
	return next.seal()
}

// Get returns an item's value.
func (p *Part) Get(key string) (value []byte, ok bool) {
	return p.buckets[bucketOf(key)].unpack().get(key)
}

// All yields all items.
func (p *Part) All() iter.Seq[Item] {
	return func(yield func(Item) bool) {
		for _, b := range p.buckets {
			for it := range b.unpack().all() {
				if !yield(it) {
					return
				}
			}
		}
	}
}

// Services returns the number of services.
func (p *Part) Services() int {
	n := p.Items - p.hosts()
	for _, key := range []string{ClusterKey, SightingsKey} {
		if _, ok := p.Get(key); ok {
			n--
		}
	}
	return n
}

func (p *Part) hosts() (n int) {
	for _, b := range p.buckets {
		n += int(b.hosts)
	}
	return n
}

// HostMemory returns how much of [Part.Memory] the hosts take.
func (p *Part) HostMemory() (n int) {
	for _, b := range p.buckets {
		n += int(b.hostMemory)
	}
	return n
}

// Diff returns the changes between two parts.
func Diff(from, to *Part) (changed []Item, removed []string) {
	for n, b := range to.buckets {
		if from.buckets[n].digest == b.digest {
			continue
		}
		was, is := from.buckets[n].unpack(), b.unpack()
		for it := range is.all() {
			if before, known := was.get(it.Key); !known || !bytes.Equal(before, it.Value) {
				changed = append(changed, it)
			}
		}
		for it := range was.all() {
			if _, stays := is.get(it.Key); !stays {
				removed = append(removed, it.Key)
			}
		}
	}
	return changed, removed
}
