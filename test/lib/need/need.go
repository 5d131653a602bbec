// Package need ends a test whose prerequisites this machine lacks. On a developer's machine the test is skipped. In CI
// it fails, because a skipped test leaves the run green.
package need

import (
	"os"
	"os/exec"
	"testing"
)

// StrictEnv is the environment variable that turns the skips into failures.
const StrictEnv = "ISTHMUS_STRICT"

// Missing ends the test. The reason says what is missing, and how to get it.
func Missing(t testing.TB, reason string) {
	t.Helper()
	if os.Getenv(StrictEnv) != "" {
		t.Fatalf("%s (%s forbids skipping the test)", reason, StrictEnv)
	}
	t.Skip(reason)
}

// Program returns the path of a program that `make tools` installs.
func Program(t testing.TB, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		Missing(t, name+" is not installed: run `make tools`")
	}
	return path
}

// Path returns the file or directory in an environment variable, which a target of the Makefile creates.
func Path(t testing.TB, variable, target string) string {
	t.Helper()
	path := os.Getenv(variable)
	if _, err := os.Stat(path); err != nil {
		Missing(t, variable+" does not name the result of `make "+target+"`: see test/README.md")
	}
	return path
}

// FullSize reports whether tests of scale run at their full size, as in `make prerelease`. CI runs smaller forms.
func FullSize() bool { return os.Getenv("ISTHMUS_FULL_SIZE") != "" }

// Prerelease skips a test of scale or packaging, except in `make prerelease`. CI must have a smaller form of it.
func Prerelease(t testing.TB) {
	t.Helper()
	if !FullSize() {
		t.Skip("make prerelease runs it")
	}
}
