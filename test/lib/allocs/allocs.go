// Package allocs counts the allocations of a part of a process, which testing.AllocsPerRun cannot tell from those of clients, servers
// and background work.
package allocs

import (
	"runtime"
	"strings"
	"testing"
)

// Below returns how many allocations are made during one call of f, on average, with a function on the stack whose name contains name.
// The test must not be parallel, because the profile is the whole process's.
func Below(t *testing.T, name string, runs int, f func()) float64 {
	if !CanCount {
		t.Skip("the race detector allocates")
	}
	defer func(rate int) { runtime.MemProfileRate = rate }(runtime.MemProfileRate)
	runtime.MemProfileRate = 1

	f() // pools fill, and the new rate applies
	before := countBelow(name)
	for range runs {
		f()
	}
	return float64(countBelow(name)-before) / float64(runs)
}

func countBelow(name string) (count int64) {
	runtime.GC() // publishes the profile

	var records []runtime.MemProfileRecord
	n, fits := runtime.MemProfile(nil, true)
	for !fits {
		records = make([]runtime.MemProfileRecord, 2*n)
		n, fits = runtime.MemProfile(records, true)
	}

	for _, r := range records[:n] {
		if hasFunction(r.Stack(), name) {
			count += r.AllocObjects
		}
	}
	return count
}

func hasFunction(stack []uintptr, name string) bool {
	frames := runtime.CallersFrames(stack)
	for hasMore := true; hasMore; {
		var frame runtime.Frame
		frame, hasMore = frames.Next()
		if strings.Contains(frame.Function, name) {
			return true
		}
	}
	return false
}
