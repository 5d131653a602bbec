//go:build race

package catest

// hasRaceDetector reports whether this build has the race detector.
const hasRaceDetector = true
