//go:build integration

package proxy_test

import (
	"testing"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// TestFullLength runs the tests that are otherwise scaled down.
func TestFullLength(t *testing.T) {
	need.Prerelease(t)
	t.Run("RandomEnds", TestRandomEnds)
	t.Run("RollingUpdate", TestRollingUpdate)
}

// TestProtocol1FullLength does the same for protocol 1.
func TestProtocol1FullLength(t *testing.T) {
	need.Prerelease(t)
	t.Run("RandomEnds", TestRandomEnds)
	t.Run("RollingUpdate", TestRollingUpdate)
	t.Run("Idle", TestIdle)
	t.Run("SlowReader", TestSlowReader)
}
