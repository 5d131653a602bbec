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

// TestAwaitPrintsOnlyLastingFailures: a user sees progress, and a failure only if it lasts or ends the wait.
func TestAwaitPrintsOnlyLastingFailures(t *testing.T) {
	const waiting, explained = "waiting for east", "waiting for east: open the port"
	transient := Transient("open the port")
	for name, tt := range map[string]struct {
		text         string
		failure      error
		lasts, limit time.Duration
		want         []string
		wantError    string
	}{
		"an error passes":        {"", errors.New("refused"), 10 * time.Second, time.Minute, nil, ""},
		"an error persists":      {waiting, errors.New("refused"), time.Hour, time.Minute, []string{waiting}, "refused"},
		"a transient one passes": {waiting, transient, 50 * time.Second, time.Hour, []string{waiting, waiting}, ""},
		"a transient one lasts":  {waiting, transient, 70 * time.Second, time.Hour, []string{waiting, waiting, explained}, ""},
		"a transient one is final": {
			waiting, transient, time.Hour, 20 * time.Second, []string{waiting, explained}, explained + " (timed out after 20s)",
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var got []string
				began := time.Now()
				p := Progress(func(line string) { got = append(got, line) })

				err := p.Await(t.Context(), tt.limit, func(context.Context) (string, error) {
					if time.Since(began) >= tt.lasts {
						return "", nil
					}
					return tt.text, tt.failure
				})

				require.Equal(t, tt.want, got)
				if tt.wantError == "" {
					require.NoError(t, err)
				} else {
					require.EqualError(t, err, tt.wantError)
				}
			})
		})
	}
}
