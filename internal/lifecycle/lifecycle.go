// Package lifecycle runs the parts of a process. It starts them in order and stops them in
// reverse order, so that each part can use the earlier ones until it ends.
package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Part is one part of a process. Run returns when ctx ends, or with an error that must end
// the process.
type Part struct {
	Name string
	Run  func(ctx context.Context) error
	// Ending is how long the part goes on for its clients when it has to stop.
	Ending time.Duration
}

// stopGrace is how long one part may take to stop, after its Ending. All parts need less. A
// part that hangs must not keep the others from stopping.
const stopGrace = 10 * time.Second

// Run runs all parts until ctx or one of them ends, then stops them, the last one first.
// It returns the error of the part that ended by itself, or nil if ctx ended.
func Run(ctx context.Context, parts ...Part) error {
	ended := make(chan error, len(parts))
	running := make([]*running, 0, len(parts))
	for _, p := range parts {
		running = append(running, start(ctx, p, ended))
	}
	var err error
	select {
	case <-ctx.Done():
	case err = <-ended:
	}
	for i := len(running) - 1; i >= 0; i-- {
		if stopped := running[i].stop(); err == nil {
			err = stopped
		}
	}
	return err
}

type running struct {
	part   Part
	cancel context.CancelFunc
	done   chan struct{}
}

// start runs a part with its own context. That does not end with the parent, because Run
// stops the parts one after the other.
func start(parent context.Context, p Part, ended chan<- error) *running {
	ctx, cancel := context.WithCancel(context.WithoutCancel(parent))
	r := &running{part: p, cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(r.done)
		err := p.Run(ctx)
		if ctx.Err() != nil {
			return // it was told to
		}
		if err == nil {
			err = errors.New("ended unexpectedly")
		}
		ended <- fmt.Errorf("%s: %w", p.Name, err)
	}()
	return r
}

func (r *running) stop() error {
	r.cancel()
	grace := r.part.Ending + stopGrace
	timer := time.NewTimer(grace)
	defer timer.Stop()
	select {
	case <-r.done:
		return nil
	case <-timer.C:
		return fmt.Errorf("%s: did not stop within %v", r.part.Name, grace)
	}
}
