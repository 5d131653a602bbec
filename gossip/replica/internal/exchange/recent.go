package exchange

import (
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
)

// A lost message is missing at every watcher downstream. So several times a second each watcher sends its recently
// received versions to a random peer, and the two exchange what the other lacks. With 10 % packet loss, a change
// reaches 1,000 watchers in about five rounds.

const (
	// recentInterval is how often the list is sent. With 500 clusters that change ten times a minute each, it costs 4
	// KB/s, and 0.3 KB/s when idle.
	recentInterval = 300 * time.Millisecond
	// inFlightTime is how much later than us other watchers may receive a message: three hops of 150 ms.
	inFlightTime = 500 * time.Millisecond
	// resendWindow is how long a version is sent to peers that lack it. Comparisons (compare.go) find what is missing then.
	resendWindow = 2500 * time.Millisecond
	// listWindow is how long we say that we have it. Peers that got it later must not send it to us again.
	listWindow = resendWindow + 2*inFlightTime
	// offerAfter is when a version is offered, too. Before, many watchers lack it, and would get it twice.
	offerAfter = inFlightTime + 2*recentInterval
	// maxRecent bounds the memory that versions take, and the message that names them: 4 KB.
	maxRecent = 1000
	// listsPerSecond and listBurst limit the lists handled per cluster. Three watchers with no other peer send ten
	// lists and ten requests a second.
	listsPerSecond, listBurst = 30, 60
)

// recent holds the versions received in the last seconds, in order.
type recent struct {
	mu       sync.Mutex
	arrivals []arrival // guarded by mu
}

// arrival is a received version.
type arrival struct {
	id      uint32
	cluster string
	at      time.Time
	msg     []byte // the message for a resend, or nil
}

// versionID returns the name of a version in a list.
func versionID(w *wire.Head) uint32 {
	return crc32.ChecksumIEEE(fmt.Appendf(nil, "%s %d %d", w.Cluster, w.Epoch, w.Seq))
}

// add notes a version that we have, with the announcement that brings it to others.
func (r *recent) add(w *wire.Head, a *wire.Announcement) {
	msg := encode(a, &wire.Route{}) // not to be forwarded: each peer reports its own gaps
	r.insert(arrival{id: versionID(w), cluster: w.Cluster, at: time.Now(), msg: msg})
}

// skip notes a version that we don't take. Without that, peers would send it again and again. If accepts is given, the
// version is old unless its cluster is not accepted.
func (r *recent) skip(a *wire.Announcement, accepts func(cluster string) bool) {
	w, err := part.ReadHead(a.GetHead())
	if err == nil && (accepts == nil || !accepts(w.Cluster)) {
		r.insert(arrival{id: versionID(w), cluster: w.Cluster, at: time.Now()})
	}
}

func (r *recent) insert(a arrival) {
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

// backdate dates a version back to about when most watchers got it. Otherwise we would send it to those that have
// forgotten it already.
func (r *recent) backdate(w *wire.Head) {
	id := versionID(w)
	r.mu.Lock()
	defer r.mu.Unlock()
	if i := slices.IndexFunc(r.arrivals, func(a arrival) bool { return a.id == id }); i >= 0 {
		r.arrivals[i].at = time.Now().Add(-inFlightTime - recentInterval)
	}
}

// list returns the versions that peers may still lack, and expires the rest. Those that should have reached every
// watcher are marked as offered.
func (r *recent) list() *wire.Recent {
	offered := r.missingFrom(nil, offerAfter)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.arrivals = slices.DeleteFunc(r.arrivals, func(a arrival) bool { return time.Since(a.at) > listWindow })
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

// missingFrom returns the versions to resend to a peer that has the given sorted versions: for each cluster, the latest
// that is older than after, unless the peer has a later one. This also covers clusters that change constantly.
func (r *recent) missingFrom(has []uint32, after time.Duration) map[uint32]bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	lost, settled := map[uint32]bool{}, make(map[string]bool, len(r.arrivals))
	for _, a := range slices.Backward(r.arrivals) {
		if settled[a.cluster] {
			continue
		}
		age := time.Since(a.at)
		_, there := slices.BinarySearch(has, a.id)
		if !there && a.msg != nil && age >= after && age <= resendWindow {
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
		if a := &r.arrivals[i]; a.msg != nil && len(msgs) < maxReplies && which(a) {
			msgs = append(msgs, a.msg)
		}
	}
	return msgs
}

// unknown returns the offered versions that we have not received.
func (r *recent) unknown(offered []uint32) []uint32 {
	r.mu.Lock()
	defer r.mu.Unlock()
	known := make(map[uint32]bool, len(r.arrivals))
	for _, a := range r.arrivals {
		known[a.id] = true
	}
	return slices.DeleteFunc(offered, func(id uint32) bool { return known[id] })
}

// gossipRecent periodically sends the recent versions to a random peer, until ctx ends.
func (x *Exchange) gossipRecent(ctx context.Context) {
	for backoff.Sleep(ctx, backoff.Jitter(recentInterval)) {
		x.send(x.randomPeer(), recentMessage(x.recent.list()))
	}
}

func recentMessage(r *wire.Recent) []byte {
	return marshal(&wire.Message{Body: &wire.Message_Recent{Recent: r}})
}

// compareRecent sends a peer what it lacks or requests, and requests what we lack.
func (x *Exchange) compareRecent(sender string, theirs *wire.Recent) {
	if _, cluster, _ := strings.Cut(sender, "."); !x.listLimiter.Allow(cluster) {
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
	lost := x.recent.missingFrom(has, inFlightTime)
	for _, msg := range x.recent.messages(func(a *arrival) bool { return lost[a.id] }) {
		x.send(to, msg)
	}
	if lacking := x.recent.unknown(theirs.Offered); len(lacking) > 0 {
		x.send(to, recentMessage(&wire.Recent{Wanted: lacking[:min(len(lacking), maxReplies)]}))
	}
}
