package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

const sampleSource = `package sample

func Limit(n int, isStrict bool) int {
	switch {
	case isStrict && !(n < 10):
		n = 9
	}
	return n
}
`

// sampleTest covers neither the boundary nor a call that is not strict.
const sampleTest = `package sample

import "testing"

func TestLimit(t *testing.T) {
	if Limit(1, true) != 1 || Limit(20, true) != 9 {
		t.Fail()
	}
}
`

func TestFindsWhatTestsMiss(t *testing.T) {
	t.Chdir(t.TempDir())
	require.NoError(t, os.Mkdir("sample", 0o700))
	source := filepath.Join("sample", "sample.go")
	for name, text := range map[string]string{"go.mod": "module m\ngo 1.27\n", source: sampleSource, "sample/sample_test.go": sampleTest} {
		require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
	}

	p := testedPackage{dir: "sample", scratch: t.TempDir()}
	count, missed, err := p.testMutants([]string{source})
	require.NoError(t, err)
	require.Equal(t, 6, count)

	var got []string
	for _, m := range missed {
		got = append(got, m.change)
	}
	require.Equal(t, []string{"isStrict → true", "n < 10 → <="}, got)
}

func TestFindQuickTests(t *testing.T) {
	const out = `--- PASS: TestQuick (0.09s)
    --- PASS: TestQuick/row (0.01s)
--- PASS: TestSlow (0.10s)
--- PASS: TestParallel (0.00s)
    --- PASS: TestParallel/waits (3.50s)
`
	require.Equal(t, []string{"TestQuick"}, findQuickTests([]byte(out)))
}
