package clusters

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestEveryTestHasGroup keeps a new test from never being run.
func TestEveryTestHasGroup(t *testing.T) {
	want := []string{
		"Main", "EveryTestHasGroup", "Manual", "Measure", "Tally", // these need no clusters, and make test runs them
		"GameDay", // make gameday
		"MongoDB", // make e2e-faults
	}
	for _, group := range regexp.MustCompile(`(?m)^GROUP_\w+ *:= (.*)`).FindAllStringSubmatch(readSource(t, "Makefile"), -1) {
		want = append(want, strings.Split(group[1], "|")...)
	}
	files, err := filepath.Glob("*_test.go")
	require.NoError(t, err)
	var got []string
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		for _, test := range regexp.MustCompile(`(?m)^func Test(\w+)\(`).FindAllStringSubmatch(string(text), -1) {
			got = append(got, test[1])
		}
	}
	require.ElementsMatch(t, want, got, "add each test to one GROUP_ line of the Makefile")
}
