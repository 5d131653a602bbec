package wake

import (
	"context"
	"reflect"
	"time"

	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
)

const (
	// pauseFactor is the pause after a pass, as a multiple of its duration. It caps a constantly changing table at a tenth
	// of a CPU. A pass over 100,000 services takes up to 0.1 s.
	pauseFactor = 10
	// MaxPause caps the pause, because every pass is slow on a busy machine.
	MaxPause = time.Second
)

// OnChange calls reconcile immediately, after each change, and at least every resync, until ctx ends. Each of changes
// returns a channel that is closed at the next change. Passes are at least minInterval apart.
func OnChange(ctx context.Context, minInterval, resync time.Duration, reconcile func(), changes ...func() <-chan struct{}) error {
	for {
		events := []reflect.SelectCase{{Dir: reflect.SelectRecv, Chan: reflect.ValueOf(ctx.Done())}}
		for _, next := range changes { // subscribe first, so that no change is missed
			events = append(events, reflect.SelectCase{Dir: reflect.SelectRecv, Chan: reflect.ValueOf(next())})
		}
		began := time.Now()
		reconcile()
		if !backoff.Sleep(ctx, max(minInterval, min(pauseFactor*time.Since(began), MaxPause))) {
			return nil
		}
		events = append(events, reflect.SelectCase{Dir: reflect.SelectRecv, Chan: reflect.ValueOf(time.After(resync))})
		if i, _, _ := reflect.Select(events); i == 0 {
			return nil
		}
	}
}
