// Package wake has the two ends of a channel by which a goroutine is told that there is work, and a loop that waits for it.
package wake

import "context"

// Notify puts a signal into a channel with capacity 1, unless one is waiting there. It never blocks.
func Notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Wait waits until c has a value or is closed, and reports false if ctx ends first.
func Wait[T any](ctx context.Context, c <-chan T) bool {
	select {
	case <-c:
		return true
	case <-ctx.Done():
		return false
	}
}
