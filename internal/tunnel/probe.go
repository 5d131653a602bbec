package tunnel

import (
	"context"
	"time"

	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
)

// The table may call a server ready that refuses connections: it has just stopped, or publishNotReadyAddresses keeps its name.
// Such a target is probed, and its listener stays closed until a server accepts again.

// The pause between probes is a tenth of the outage so far, within these bounds.
const minProbeInterval, maxProbeInterval = 100 * time.Millisecond, 2 * time.Second

// suspicion is the state of a target that is being probed.
type suspicion int

const (
	unconfirmed suspicion = iota + 1 // the first probe is running
	confirmed                        // the last probe was refused
)

// suspect starts probing a target whose servers have refused a client.
func (l *listeners) suspect(to proxy.Target) {
	go func() { // an update may hold the lock for a while
		l.mu.Lock()
		defer l.mu.Unlock()
		l.startProbing(to)
	}()
}

// startProbing probes a target until a server accepts, or the table says that it is unavailable. The caller holds the lock.
func (l *listeners) startProbing(to proxy.Target) {
	if l.suspects[to] != 0 {
		return
	}
	l.suspects[to] = unconfirmed
	var bindings []binding
	for b := range l.all {
		if b.target == to {
			bindings = append(bindings, b)
		}
	}
	go func() {
		for began := time.Now(); l.recordProbe(to, bindings, l.tunnel.AreServersDown(context.Background(), to)); {
			time.Sleep(min(max(time.Since(began)/10, minProbeInterval), maxProbeInterval))
		}
	}()
}

// recordProbe applies the result of a probe, and reports whether another one is needed.
func (l *listeners) recordProbe(to proxy.Target, bindings []binding, down bool) (again bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.stopped {
		return false
	}
	if l.suspects[to] = confirmed; !down {
		delete(l.suspects, to)
	}
	for _, b := range bindings {
		if state := l.all[b]; state != nil {
			l.sync(b, state)
			again = again || down && state.health != unavailable
		}
	}
	if !again {
		delete(l.suspects, to)
	}
	return again
}
