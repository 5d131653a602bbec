package exchange

import (
	"context"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
)

// A lost message is missing at all watchers behind it. So each watcher tells a random peer several times a second which
// versions came to it lately. Each of the two then gets what only the other one has had for some time. With 10 % of the
// packets lost, 1,000 watchers have a change after some five of these rounds.

const (
	// tellEvery is how often a watcher tells a random peer what has come. With 500 clusters that change ten times a
	// minute each, this costs 4 KB/s, and 0.3 KB/s if nothing changes.
	tellEvery = 300 * time.Millisecond
	// underWay is how long after us others may still get a message by itself: three steps of 150 ms each.
	underWay = 500 * time.Millisecond
	// recentFor is how long a version is sent to peers that lack it. Comparisons (compare.go) find what is missing then.
	recentFor = 2500 * time.Millisecond
	// listedFor is how long we say that we have it. Peers that got it later must not send it to us again.
	listedFor = recentFor + 2*underWay
	// offerAfter is when a version is offered, too. Before, many watchers lack it, and would get it twice.
	offerAfter = underWay + 2*tellEvery
	// maxRecent bounds the memory that versions take, and the message that names them: 4 KB.
	maxRecent = 1000
	// listsPerSecond and listsAtOnce bound the lists of one cluster that are answered. Three watchers that know nobody
	// else tell us ten a second, and want something as often.
	listsPerSecond, listsAtOnce = 30, 60
)

// recent has the versions that came in the last seconds, in that order.
type recent struct {
	mu       sync.Mutex
	arrivals []arrival // guarded by mu
}

// arrival is a version that has come.
type arrival struct {
	id      uint32
	cluster string
	at      time.Time
	msg     []byte // what brings it to others; nil: nothing does
}

// versionID returns the name of a version in a list.
func versionID(w *wire.Head) uint32 {
	return crc32.ChecksumIEEE(fmt.Appendf(nil, "%s %d %d", w.Cluster, w.Epoch, w.Seq))
}

// add notes a version that we have, with the announcement that brings it to others.
func (r *recent) add(w *wire.Head, a *wire.Announcement) {
	msg := encode(a, &wire.Route{}) // to go no further: each peer tells for itself what it lacks
	r.note(arrival{id: versionID(w), cluster: w.Cluster, at: time.Now(), msg: msg})
}

// skip notes a version that we don't take. Without that, peers would send it again and again. If accepts is given, the
// version is old unless its cluster is not accepted.
func (r *recent) skip(a *wire.Announcement, accepts func(cluster string) bool) {
	w, err := part.ReadHead(a.GetHead())
	if err == nil && (accepts == nil || !accepts(w.Cluster)) {
		r.note(arrival{id: versionID(w), cluster: w.Cluster, at: time.Now()})
	}
}

func (r *recent) note(a arrival) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range r.arrivals {
		if r.arrivals[i].id == a.id {
			return
		}
	}
	if len(r.arrivals) == maxRecent {
		r.arrivals = slices.Delete(r.arrivals, 0, maxRecent/10)
	}
	r.arrivals = append(r.arrivals, a)
}

// find returns the arrival of a version, or an empty one.
func (r *recent) find(w *wire.Head) arrival {
	id := versionID(w)
	r.mu.Lock()
	defer r.mu.Unlock()
	if i := slices.IndexFunc(r.arrivals, func(a arrival) bool { return a.id == id }); i >= 0 {
		return r.arrivals[i]
	}
	return arrival{}
}

// cameLate dates a version back to about when most watchers got it. Otherwise we would send it to those that have
// forgotten it already.
func (r *recent) cameLate(w *wire.Head) {
	id := versionID(w)
	r.mu.Lock()
	defer r.mu.Unlock()
	if i := slices.IndexFunc(r.arrivals, func(a arrival) bool { return a.id == id }); i >= 0 {
		r.arrivals[i].at = time.Now().Add(-underWay - tellEvery)
	}
}

// list returns what has come for as long as peers may lack it, and forgets the rest. It offers what should be everywhere.
func (r *recent) list() *wire.Recent {
	offered := r.lost(nil, offerAfter)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.arrivals = slices.DeleteFunc(r.arrivals, func(a arrival) bool { return time.Since(a.at) > listedFor })
	out := &wire.Recent{}
	for _, a := range r.arrivals {
		if offered[a.id] {
			out.Offered = append(out.Offered, a.id)
		} else {
			out.Versions = append(out.Versions, a.id)
		}
	}
	return out
}

// lost returns what a peer with these versions, in order, should get from us. Of each cluster that is the latest version
// that we have had for some time, unless the peer has a later one. So a cluster that changes all the time is sent again, too.
func (r *recent) lost(has []uint32, after time.Duration) map[uint32]bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	lost, settled := map[uint32]bool{}, make(map[string]bool, len(r.arrivals))
	for _, a := range slices.Backward(r.arrivals) {
		if settled[a.cluster] {
			continue
		}
		age := time.Since(a.at)
		_, there := slices.BinarySearch(has, a.id)
		if !there && a.msg != nil && age >= after && age <= recentFor {
			lost[a.id] = true
		}
		settled[a.cluster] = there || lost[a.id]
	}
	return lost
}

// messages returns some messages that bring the versions for which which is true.
func (r *recent) messages(which func(*arrival) bool) (msgs [][]byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range r.arrivals {
		if a := &r.arrivals[i]; a.msg != nil && len(msgs) < maxAnswers && which(a) {
			msgs = append(msgs, a.msg)
		}
	}
	return msgs
}

// unknown returns the versions that have not come to us.
func (r *recent) unknown(offered []uint32) []uint32 {
	r.mu.Lock()
	defer r.mu.Unlock()
	known := make(map[uint32]bool, len(r.arrivals))
	for _, a := range r.arrivals {
		known[a.id] = true
	}
	return slices.DeleteFunc(offered, func(id uint32) bool { return known[id] })
}

// tellRecent tells one random peer after another what has come, until ctx ends.
func (x *Exchange) tellRecent(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(tellEvery/2 + rand.N(tellEvery)):
		}
		x.send(x.anyPeer(), recentMessage(x.recent.list()))
	}
}

func recentMessage(r *wire.Recent) []byte {
	return marshal(&wire.Message{Body: &wire.Message_Recent{Recent: r}})
}

// compareRecent sends a peer what it lacks or wants, and asks for what we lack.
func (x *Exchange) compareRecent(sender string, theirs *wire.Recent) {
	if _, cluster, _ := strings.Cut(sender, "."); !x.lists.Allow(cluster) {
		return
	}
	to := []rpc.Peer{{Name: sender}}
	if len(theirs.Wanted) > 0 {
		for _, msg := range x.recent.messages(func(a *arrival) bool { return slices.Contains(theirs.Wanted, a.id) }) {
			x.send(to, msg)
		}
		return
	}
	has := slices.Concat(theirs.Versions, theirs.Offered)
	slices.Sort(has)
	lost := x.recent.lost(has, underWay)
	for _, msg := range x.recent.messages(func(a *arrival) bool { return lost[a.id] }) {
		x.send(to, msg)
	}
	if lacking := x.recent.unknown(theirs.Offered); len(lacking) > 0 {
		x.send(to, recentMessage(&wire.Recent{Wanted: lacking[:min(len(lacking), maxAnswers)]}))
	}
}
