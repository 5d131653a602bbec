// Package reference checks the reference pages in docs/ against the source code, and generates docs/metrics.md:
//
//	go test ./test/repo/reference -write
package reference
