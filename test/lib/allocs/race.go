//go:build race

package allocs

// CanCount is false under the race detector, which allocates, and makes sync.Pool drop buffers.
const CanCount = false
