// Package child ends the processes that a test has started, even if the test panics or is killed, and so runs no cleanup.
package child
