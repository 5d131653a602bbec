package discovery

import "sync/atomic"

// Signal broadcasts a change to all waiting goroutines. The zero value is ready for use.
//
// A reader takes the channel first and looks at the state after that. So it misses no change.
type Signal struct{ next atomic.Pointer[chan struct{}] }

// Changed returns a channel that is closed at the next call of Notify.
func (s *Signal) Changed() <-chan struct{} {
	for {
		if next := s.next.Load(); next != nil {
			return *next
		}
		s.next.CompareAndSwap(nil, new(make(chan struct{})))
	}
}

// Notify wakes all waiters. It is nearly free if there are none.
func (s *Signal) Notify() {
	if next := s.next.Swap(nil); next != nil {
		close(*next)
	}
}
