package publisher

import (
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
)

const (
	// repeatWindow is how long later announcements repeat a change, so that a watcher that missed one needs no pull.
	// Most lost messages are resent within that time.
	repeatWindow = 2 * time.Second

	// repeatBytes bounds the repeated changes in an announcement. About four typical services fit.
	repeatBytes = 512
)

// change lists the keys that one version has changed or removed.
type change struct {
	at   time.Time
	keys []string
}

// delta returns the delta for a new version in which the given keys have changed. It repeats small recent changes, so
// that it also applies to the versions shortly before the previous one.
func (p *Publisher) delta(to *part.Part, keys []string) *wire.Delta {
	d := &wire.Delta{}
	get := lookupIn(to, len(keys))
	included := map[string]bool{}

	// add puts the records with these keys into d, and returns their size. It stops when that exceeds maxBytes.
	add := func(keys []string, maxBytes int) (size int) {
		for _, key := range keys {
			if included[key] {
				continue
			}

			value, exists := get(key)
			size += len(key) + len(value)
			if size > maxBytes {
				break
			}

			included[key] = true
			if exists {
				d.Changed = append(d.Changed, &wire.Item{Key: key, Value: value})
			} else {
				d.Removed = append(d.Removed, key)
			}
		}
		return size
	}

	if size := add(keys, part.MaxBytes); size > repeatBytes {
		// This change is too large to be repeated, and the earlier ones are useless to a watcher that misses it.
		p.recentChanges = nil
		return d
	}

	// Repeat as many recent changes as fit, the newest first.
	bytesLeft := repeatBytes
	p.recentChanges = slices.DeleteFunc(p.recentChanges, func(c change) bool { return time.Since(c.at) > repeatWindow })
	for _, c := range slices.Backward(p.recentChanges) {
		bytesLeft -= add(c.keys, bytesLeft)
		if bytesLeft < 0 {
			break
		}
	}

	p.recentChanges = append(p.recentChanges, change{at: time.Now(), keys: keys})
	return d
}
