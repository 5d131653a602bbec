package main

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestStrayArgumentHidesPassword(t *testing.T) {
	for _, args := range [][]string{
		{"connect", "--proxy", "edge", "http://u:hunter@proxy.example.net"},
		{"connect", "--proxy", "edge=http://u:two", "hunter@proxy.example.net"},
		{"tunnel", "--proxy=", "u:hunter@proxy.example.net"},
	} {
		code, stdout, stderr := run(t, t.TempDir(), args...)
		require.Equal(t, exitUsage, code)
		require.Contains(t, stderr, "unexpected argument")
		require.NotContains(t, stdout+stderr, "hunter")
	}
}
