// Package dial opens the TCP connections between clusters.
package dial

import (
	"context"
	"io"
	"time"
)

// Race starts n attempts, each after a delay or as soon as another has failed, and returns the first that succeeds.
func Race[C io.Closer](ctx context.Context, n int, stagger time.Duration, attempt func(ctx context.Context, i int) (C, error)) (winner C, err error) {
	if n == 1 {
		return attempt(ctx, 0)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type outcome struct {
		conn C
		err  error
	}
	outcomes, decided := make(chan outcome), make(chan struct{})
	defer close(decided)
	for started, failed := 0, 0; failed < n; {
		var next <-chan time.Time
		if started < n {
			go func(i int) {
				conn, err := attempt(ctx, i)
				select {
				case outcomes <- outcome{conn, err}:
				case <-decided:
					if err == nil {
						_ = conn.Close()
					}
				}
			}(started)
			started, next = started+1, time.After(stagger)
		}
		select {
		case o := <-outcomes:
			if o.err == nil {
				return o.conn, nil
			}
			failed, err = failed+1, o.err
		case <-next:
		}
	}
	return winner, err
}
