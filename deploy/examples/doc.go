// Package examples has no code. Its tests run the examples of this directory, and have the build tag integration.
package examples
