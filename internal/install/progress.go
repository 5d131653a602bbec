package install

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"time"

	"golang.org/x/sync/errgroup"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
)

// report prints a progress line about a cluster.
func (f *fleet) report(c *cluster, format string, args ...any) {
	if f.log != nil {
		f.log.Info("progress", "step", fmt.Sprintf(format, args...))
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	fmt.Fprintf(f.Out, "%4.0fs  %s: %s\n", time.Since(f.start).Seconds(), c.name, fmt.Sprintf(format, args...))
}

// clusterError is the error of a step in one cluster.
type clusterError struct {
	cluster *cluster
	err     error
}

func (e *clusterError) Error() string { return e.cluster.name + ": " + e.err.Error() }

func (e *clusterError) Unwrap() error { return e.err }

// inTurn returns a step that runs do for one cluster after the other.
func (f *fleet) inTurn(do func(context.Context, *cluster) error) func(context.Context) error {
	return func(ctx context.Context) error {
		for _, c := range f.clusters {
			if err := do(ctx, c); err != nil {
				return &clusterError{c, addRemedy(err)}
			}
		}
		return nil
	}
}

// inParallel returns a step that runs do for all clusters concurrently. If do changes a cluster's state, it must not read another's.
func (f *fleet) inParallel(do func(context.Context, *cluster) error) func(context.Context) error {
	return func(ctx context.Context) error {
		g, ctx := errgroup.WithContext(ctx)
		for _, c := range f.clusters {
			g.Go(func() error {
				if err := do(ctx, c); err != nil {
					return &clusterError{c, addRemedy(err)}
				}
				return nil
			})
		}
		return g.Wait()
	}
}

const (
	// errorTolerance is how long an error must persist to end a wait.
	errorTolerance = 15 * time.Second
	// remindAfter is when a progress line is first repeated. The interval then doubles.
	remindAfter = 30 * time.Second
)

// digits matches the counters in a progress line, which don't make it a new line.
var digits = regexp.MustCompile(`\d+`)

// await polls a condition once a second until it returns "". Any other text describes what is awaited, and is printed when it changes.
// A persistent error ends the wait.
func (f *fleet) await(ctx context.Context, c *cluster, limit time.Duration, condition func(context.Context) (string, error)) error {
	began := time.Now()
	lastSuccess, lastPrinted, pause, printed := began, began, remindAfter, map[string]bool{}
	for {
		text, err := condition(ctx)
		switch {
		case err == nil && text == "":
			return nil
		case err == nil:
			lastSuccess = time.Now()
		case ctx.Err() != nil, errors.As(err, new(permanentError)), time.Since(lastSuccess) > errorTolerance, time.Since(began) > limit:
			return err
		default:
			text = err.Error()
		}
		if time.Since(began) > limit {
			return fmt.Errorf("%s (timed out after %s)", text, limit)
		}
		key := digits.ReplaceAllString(text, "0")
		if printed[key] && time.Since(lastPrinted) >= pause {
			pause *= 2
			delete(printed, key)
		}
		if !printed[key] {
			f.report(c, "%s", text)
			printed[key], lastPrinted = true, time.Now()
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Second):
		}
	}
}

// permanentError ends a wait at once.
type permanentError struct{ error }

func (e permanentError) Unwrap() error { return e.error }

var errInterrupted = errors.New("interrupted: run the same command again to resume")

// addRemedy appends a remedy to common API server errors.
func addRemedy(err error) error {
	var urlErr *url.Error
	switch {
	case errors.Is(err, context.Canceled):
		return errInterrupted
	case isAdmissionRefusal(err):
		return fmt.Errorf("%w: exempt the namespaces %s and %s from that rule", err, namespace, testNamespace)
	case apierrors.IsForbidden(err):
		return fmt.Errorf("%w: use an account with cluster-admin permissions", err)
	case apierrors.IsUnauthorized(err):
		return fmt.Errorf("%w: log in to the cluster again", err)
	case errors.As(err, &urlErr):
		return fmt.Errorf("API server unreachable: %w: check that `kubectl get nodes` works in this context", err)
	}
	return err
}
