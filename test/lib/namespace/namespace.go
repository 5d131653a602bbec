// Package namespace runs a test binary in its own Linux network and mount namespaces, so that a test has private
// addresses, routes, ports and files in /etc.
package namespace

import (
	"fmt"
	"os"
)

// Enter re-executes this test binary in new namespaces, and exits with its exit code. Inside them it returns "", with
// loopback up. If namespaces are unavailable, it returns the reason. Call it from TestMain.
func Enter() (why string) {
	inside, err := within()
	switch {
	case err != nil:
		fmt.Fprintln(os.Stderr, "the tests' namespaces:", err)
		os.Exit(1)
	case inside:
		return ""
	}
	return reenter()
}
