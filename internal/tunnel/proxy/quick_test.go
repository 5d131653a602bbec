package proxy_test

import (
	"runtime/debug"
	"slices"
	"testing"
)

// isQuick reports whether long tests are scaled down. Under the race detector their full length takes minutes, so
// make e2e-packages runs that without it.
func isQuick() bool {
	info, ok := debug.ReadBuildInfo()
	return testing.Short() || ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
}
