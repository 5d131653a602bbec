// Package wait lets a test wait for a state, and says what it saw instead if that state never comes.
//
//	wait.For(t, func(try wait.Try) { require.Equal(try, "east", resolve()) })
//
// The check runs on the caller's goroutine, so it may also fail the test at once, through t. It works in a synctest bubble too.
package wait

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Timeout only ends tests that would hang. It asserts nothing about speed, so it is far above what a busy machine needs.
const Timeout = time.Minute

// The pause between tries is a tenth of the time waited, or as long as the last try took, within these bounds. So short waits end
// promptly, and long or costly ones leave the processor to the code under test.
const minPause, maxPause = 200 * time.Microsecond, time.Second

// Try takes the place of t in the assertions of a check.
type Try = require.TestingT

// For repeats a check until its assertions on the Try hold. After Timeout, the test fails with those of the last try.
func For(t testing.TB, check func(Try), msgAndArgs ...any) {
	t.Helper()
	Within(t, Timeout, check, msgAndArgs...)
}

// Within is For with another limit: one on the simulated clock, or one that tells an event from a later timer of the product.
func Within(t testing.TB, limit time.Duration, check func(Try), msgAndArgs ...any) {
	t.Helper()
	for began := time.Now(); ; {
		tried := time.Now()
		var try collector
		try.run(check)
		if !try.failed {
			return
		}
		// The last try begins after the limit. An earlier one may have seen the state from before a pause of the process.
		if tried.Sub(began) >= limit {
			require.FailNow(t, fmt.Sprintf("not within %v. The last observation: %s", limit, &try.observed), msgAndArgs...)
		}

		waited := time.Since(began)
		pause := max(waited/10, time.Since(tried), minPause)
		time.Sleep(min(pause, maxPause, limit-waited))
	}
}

// collector is the Try of one run of a check.
type collector struct {
	failed   bool
	observed strings.Builder
}

// Errorf records a failed assertion.
func (try *collector) Errorf(format string, args ...any) {
	try.failed = true
	fmt.Fprintf(&try.observed, format, args...)
}

// FailNow ends this run of the check.
func (try *collector) FailNow() {
	try.failed = true
	panic(try)
}

func (try *collector) run(check func(Try)) {
	defer func() {
		if cause := recover(); cause != nil && cause != try {
			panic(cause)
		}
	}()
	check(try)
}
