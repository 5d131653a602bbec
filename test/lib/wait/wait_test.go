package wait_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// failingTest records its failure, and ends with a panic.
type failingTest struct {
	testing.TB
	message string
}

func (f *failingTest) Errorf(format string, args ...any) { f.message = fmt.Sprintf(format, args...) }
func (f *failingTest) FailNow()                          { panic("failed") }

func TestEndsSoonAfterTheCheckHolds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		wait.For(t, func(try wait.Try) { assert.Greater(try, time.Since(began), time.Second) })
		require.InDelta(t, 1.05, time.Since(began).Seconds(), 0.05)
	})
}

func TestFailureHasTheLastObservation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		test, began := &failingTest{TB: t}, time.Now()
		check := func(try wait.Try) { require.Equal(try, "up", fmt.Sprint("down for ", time.Since(began))) }
		require.PanicsWithValue(t, "failed", func() { wait.Within(test, 5*time.Second, check, "the %s", "gateway") })
		require.Contains(t, test.message, `"down for 5s"`)
		require.Contains(t, test.message, "the gateway")
		require.NotContains(t, test.message, "down for 0s")
	})
}

func TestLooksAgainAfterAPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tries := 0
		wait.Within(t, time.Second, func(try wait.Try) {
			tries++
			time.Sleep(3 * time.Second)
			require.Greater(try, tries, 1)
		})
		require.Equal(t, 2, tries)
	})
}

func TestPanicIsNotSwallowed(t *testing.T) {
	require.PanicsWithValue(t, "bug", func() { wait.For(t, func(wait.Try) { panic("bug") }) })
}
