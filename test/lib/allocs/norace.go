//go:build !race

package allocs

// CanCount is true without the race detector.
const CanCount = true
