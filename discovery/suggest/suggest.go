// Package suggest produces hints for error messages: "did you mean" for misspelt names, and the location of invalid or
// invisible characters. It does not know what the names refer to.
package suggest

import (
	"fmt"
	"strings"
)

// Instead returns the hint for an unknown name, for the end of an error: the nearest known name, or else all of them.
func Instead(unknown string, known []string) string {
	if near := Nearest(unknown, known); near != "" {
		return fmt.Sprintf("did you mean %q?", near)
	}
	return "want one of " + strings.Join(known, ", ")
}

// Nearest returns the known name that was most likely meant by an unknown one:
// one edit away, else one that begins like it, else two edits away. Empty if
// none is near. Letter case does not count.
func Nearest(unknown string, known []string) string {
	// Distances are quadratic in length; no field name is half as long.
	if len(unknown) > 64 {
		return ""
	}
	best, bestRank := "", 5
	lower := strings.ToLower(unknown)
	for _, k := range known {
		rank := 2 * distance(lower, strings.ToLower(k))
		if rank > 2 && len(lower) >= 3 && (strings.HasPrefix(k, lower) || strings.HasPrefix(lower, k)) {
			rank = 3
		}
		// Two edits make any short name out of any other.
		if rank < bestRank && (rank < 4 || len(k) >= 4) {
			best, bestRank = k, rank
		}
	}
	return best
}

// IsSlip reports whether two names differ by one edit, or by two neighbouring bytes that are swapped.
func IsSlip(a, b string) bool {
	if len(a) > 64 || len(b) > 64 {
		return false
	}
	for i := 1; i < len(a); i++ {
		if a != b && a[:i-1]+a[i:i+1]+a[i-1:i]+a[i+1:] == b {
			return true
		}
	}
	return distance(a, b) == 1
}

// distance returns how many bytes must be inserted, deleted or replaced to make b of a (Levenshtein).
func distance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			cost := diagonal
			if a[i] != b[j] {
				cost++
			}
			diagonal = row[j+1]
			row[j+1] = min(cost, row[j]+1, diagonal+1)
		}
	}
	return row[len(b)]
}
