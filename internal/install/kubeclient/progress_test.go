package kubeclient

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// TestAwaitPrintsEachLineOnce: a line is printed when it is new, and then rarely, also if it contains a time or takes turns.
func TestAwaitPrintsEachLineOnce(t *testing.T) {
	for name, text := range map[string]func(second int) string{
		"the same":     func(int) string { return "waiting for CoreDNS" },
		"with a time":  func(i int) string { return fmt.Sprintf("waiting for a heartbeat from east, last seen %ds", i) },
		"taking turns": func(i int) string { return []string{"waiting for west", "waiting for east"}[i%2] },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var out bytes.Buffer
				p, i := Progress(func(line string) { fmt.Fprintln(&out, line) }), 0
				err := p.Await(t.Context(), 5*time.Minute, func(context.Context) (string, error) {
					i++
					return text(i), nil
				})
				require.ErrorContains(t, err, "(timed out after 5m0s)")
				lines := strings.Count(out.String(), "\n")
				require.Greater(t, lines, 2, "it still works: %s", out.String())
				require.Less(t, lines, 7, out.String())
			})
		})
	}
}

// TestAwaitPersistentError: an error may pass, and ends the wait if it does not.
func TestAwaitPersistentError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, broken := Progress(func(string) {}), errors.New("connection refused")
		began := time.Now()
		look := func(until time.Duration) func(context.Context) (string, error) {
			return func(context.Context) (string, error) {
				if time.Since(began) < until {
					return "", broken
				}
				return "", nil
			}
		}
		require.NoError(t, p.Await(t.Context(), time.Minute, look(10*time.Second)))
		require.ErrorIs(t, p.Await(t.Context(), time.Minute, look(time.Hour)), broken)
		require.Less(t, time.Since(began), time.Minute)
	})
}
