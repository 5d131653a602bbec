package dial

import (
	"context"
	"time"
)

// WithTimeout is like context.WithTimeout, but one suspension of this process uses up at most half of the time. Otherwise a peer
// whose reply has long arrived would be blamed. After the timeout, context.Cause returns context.DeadlineExceeded.
func WithTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	firstHalf := time.AfterFunc(timeout/2, func() {
		select {
		case <-time.After(timeout / 2):
			cancel(context.DeadlineExceeded)
		case <-ctx.Done():
		}
	})
	return ctx, func() {
		firstHalf.Stop()
		cancel(nil)
	}
}
