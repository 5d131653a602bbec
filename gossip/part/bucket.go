package part

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"iter"
	"sort"
	"strings"

	"github.com/klauspost/compress/s2"
	"google.golang.org/protobuf/encoding/protowire"
)

// maxPacked is up to how many bytes a bucket is compressed: those of some 15,000 services. To get one item, all of its
// bucket is unpacked.
const maxPacked = 16 << 10

// bucket holds the items whose key hashes share the first byte. They are read only for a change or a pull. A cluster's
// records are similar, so compression reduces them to a third.
type bucket struct {
	packed       []byte    // nil if that saves nothing
	plain        *contents // otherwise
	digest       digest    // zero if there are no items
	items, bytes uint32
	hosts        uint32 // of the items
	hostMemory   uint32 // of memory
	memory       int
}

// contents are the items of a bucket, by key. They lie one after another: as a slice of Item they would take a quarter
// more memory.
type contents struct {
	keys   string
	values []byte
	ends   []end
}

// end is where an item's key and value end.
type end struct{ key, value uint32 }

func bucketOf(key string) int {
	sum := sha256.Sum256([]byte(key))
	return int(sum[0])
}

// newBucket returns a bucket with a copy of items that are sorted by key.
func newBucket(items []Item) *bucket {
	if len(items) == 0 {
		return &bucket{plain: &contents{}}
	}
	b := &bucket{items: uint32(len(items))}
	for _, it := range items {
		b.bytes += uint32(len(it.Key) + len(it.Value))
		b.memory += footprint(it)
		if _, isHost := ParseHostKey(it.Key); isHost {
			b.hosts++
			b.hostMemory += uint32(footprint(it))
		}
	}
	text := append(make([]byte, 0, len(bucketDomain)+int(b.bytes+4*b.items)), bucketDomain...)
	for _, it := range items {
		text = protowire.AppendBytes(protowire.AppendString(text, it.Key), it.Value) // each after its length
	}
	b.digest, text = sha256.Sum256(text), text[len(bucketDomain):]
	if len(text) <= maxPacked {
		if packed := s2.EncodeBetter(nil, text); len(packed) < int(b.bytes) {
			b.packed = bytes.Clone(packed)
			return b
		}
	}
	b.plain = parseContents(text, len(items))
	b.plain.keys, b.plain.values = strings.Clone(b.plain.keys), bytes.Clone(b.plain.values) // drop excess capacity
	return b
}

// unpack returns the bucket's items.
func (b *bucket) unpack() *contents {
	if b.plain != nil {
		return b.plain
	}
	text, _ := s2.Decode(nil, b.packed) // newBucket has made it
	return parseContents(text, int(b.items))
}

// parseContents returns the items of a text that newBucket has written, and takes its memory for their values.
func parseContents(text []byte, items int) *contents {
	c := &contents{values: text[:0], ends: make([]end, items)}
	var keys strings.Builder
	keys.Grow(len(text) / 4)
	for i := range c.ends {
		key, k := protowire.ConsumeBytes(text)
		value, v := protowire.ConsumeBytes(text[k:])
		keys.Write(key)
		c.values, text = append(c.values, value...), text[k+v:]
		c.ends[i] = end{uint32(keys.Len()), uint32(len(c.values))}
	}
	c.keys = keys.String()
	return c
}

func (c *contents) item(i int) Item {
	begin, end := end{}, c.ends[i]
	if i > 0 {
		begin = c.ends[i-1]
	}
	return Item{c.keys[begin.key:end.key], c.values[begin.value:end.value:end.value]}
}

func (c *contents) all() iter.Seq[Item] {
	return func(yield func(Item) bool) {
		for i := range c.ends {
			if !yield(c.item(i)) {
				return
			}
		}
	}
}

func (c *contents) get(key string) (value []byte, ok bool) {
	i, ok := sort.Find(len(c.ends), func(i int) int { return cmp.Compare(key, c.item(i).Key) })
	if !ok {
		return nil, false
	}
	return c.item(i).Value, true
}
