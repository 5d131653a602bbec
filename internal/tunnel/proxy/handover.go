package proxy

import "time"

// A terminating tunnel cannot see whether an EndpointSlice or a node's rules still list it. It infers that from its clients.

const (
	// handoverPerListener allows a busy API server to update the EndpointSlices that point to a listener.
	handoverPerListener = 60 * time.Millisecond
	// handoverQuiet is the least time for which no client must have come.
	handoverQuiet = 5 * time.Second
)

func (t *Tunnel) noteClient() { t.lastClient.Store(time.Now().Unix()) }

// extendHandover waits until no EndpointSlice should list this process any more, and returns how long that took. The last slices get
// few connections, so the silence must be as long as the others have taken to move.
func (t *Tunnel) extendHandover() time.Duration {
	began := time.Now()
	signalled, expected := began.Add(-t.cfg.Handover), time.Duration(t.listeners.Load())*handoverPerListener
	for time.Since(began) < t.cfg.ExtendHandover {
		last := time.Unix(t.lastClient.Load(), 0)
		if time.Since(signalled) >= expected && time.Since(last) >= max(handoverQuiet, expected, last.Sub(signalled)) {
			break
		}
		time.Sleep(100 * time.Millisecond)
	}
	return time.Since(began)
}
