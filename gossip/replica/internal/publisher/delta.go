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
	// repeatBytes bounds what that adds to an announcement: some four usual services.
	repeatBytes = 512
)

// change is what one version has changed.
type change struct {
	at   time.Time
	keys []string
}

// delta returns how a version differs from the one before it, and from those shortly before that.
func (p *Publisher) delta(to *part.Part, keys []string) *wire.Delta {
	d, named, budget := &wire.Delta{}, map[string]bool{}, part.MaxBytes
	get := lookupIn(to, len(keys))
	add := func(keys []string) (fits bool) {
		for _, key := range keys {
			if named[key] {
				continue
			}
			value, exists := get(key)
			if budget -= len(key) + len(value); budget < 0 {
				return false
			}
			if named[key] = true; exists {
				d.Changed = append(d.Changed, &wire.Item{Key: key, Value: value})
			} else {
				d.Removed = append(d.Removed, key)
			}
		}
		return true
	}
	add(keys)
	if part.MaxBytes-budget > repeatBytes { // it is not repeated, so those before it would be of no use
		p.recentChanges = nil
		return d
	}
	budget = repeatBytes
	p.recentChanges = slices.DeleteFunc(p.recentChanges, func(c change) bool { return time.Since(c.at) > repeatWindow })
	for _, c := range slices.Backward(p.recentChanges) {
		if !add(c.keys) {
			break
		}
	}
	p.recentChanges = append(p.recentChanges, change{time.Now(), keys})
	return d
}
