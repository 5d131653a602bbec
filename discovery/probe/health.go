package probe

import (
	"cmp"
	"fmt"
	"time"
)

// Health is how often and how patiently targets are checked. Zero fields take
// DefaultHealth's.
type Health struct {
	// Interval is the greatest time between the starts of two checks.
	Interval time.Duration `yaml:"interval"`
	// Timeout ends one check, from the first packet to the verdict.
	Timeout time.Duration `yaml:"timeout"`
	// Unhealthy is how many checks in a row must fail until a target is down.
	Unhealthy int `yaml:"unhealthy"`
	// Healthy is how many must succeed until a target that is down is up.
	Healthy int `yaml:"healthy"`
}

// DefaultHealth notices a gateway that refuses connections within 10 s, and
// one that swallows packets within 12 s.
func DefaultHealth() Health {
	return Health{Interval: 5 * time.Second, Timeout: 2 * time.Second, Unhealthy: 3, Healthy: 2}
}

// MaxThreshold is the greatest Unhealthy and Healthy.
const MaxThreshold = 100

const (
	// grace is what the contract allows beyond Interval × Unhealthy until a
	// dead gateway is out of the answers.
	grace = time.Second
	// reserve is the part of grace that is left for whatever comes between: a
	// check that starts late, the publication, the way to the agents.
	reserve = 300 * time.Millisecond
	// minInterval keeps a slip of the pen ("5ms") from being an attack.
	minInterval = 100 * time.Millisecond
	maxInterval = time.Hour
)

// or fills zero fields.
func (h Health) or(d Health) Health {
	return Health{
		Interval: cmp.Or(h.Interval, d.Interval), Timeout: cmp.Or(h.Timeout, d.Timeout),
		Unhealthy: cmp.Or(h.Unhealthy, d.Unhealthy), Healthy: cmp.Or(h.Healthy, d.Healthy),
	}
}

// FieldError says what is wrong with one field of a Health.
type FieldError struct {
	Field string // as in watcher.yaml: interval, timeout, unhealthy or healthy
	Text  string
}

// Error implements error.
func (e *FieldError) Error() string { return "health: " + e.Field + " " + e.Text }

// Validate says what is wrong first, as a *FieldError; zero fields stand for the
// defaults. Besides mistakes it refuses a timeout that is too long for the
// promise that a dead target is down within Interval × Unhealthy + 1 s.
func (h Health) Validate() error {
	h = h.or(DefaultHealth())
	wrong := func(field, format string, args ...any) error {
		return &FieldError{Field: field, Text: fmt.Sprintf(format, args...)}
	}
	switch {
	case h.Interval < minInterval || h.Interval > maxInterval:
		return wrong("interval", "%s: want %s to %s", h.Interval, minInterval, maxInterval)
	case h.Timeout <= 0 || h.Timeout > h.Interval:
		return wrong("timeout", "%s: want more than 0 and at most the interval, %s", h.Timeout, h.Interval)
	case h.Unhealthy < 1 || h.Unhealthy > MaxThreshold:
		return wrong("unhealthy", "%d: want 1 to %d", h.Unhealthy, MaxThreshold)
	case h.Healthy < 1 || h.Healthy > MaxThreshold:
		return wrong("healthy", "%d: want 1 to %d", h.Healthy, MaxThreshold)
	case h.period() < h.Interval/2:
		return wrong("timeout", "%s is too long for %d checks to fail within %s × %d + %s", h.Timeout, h.Unhealthy, h.Interval, h.Unhealthy, grace)
	}
	return nil
}

// FirstVerdict is how long it takes at most until a target that was dead from the start is
// down: its first check comes within an interval.
func (h Health) FirstVerdict() time.Duration {
	return h.Interval*time.Duration(h.Unhealthy+1) + grace
}

// doubt is the time between the starts of checks while the last result contradicts
// the status. At half the interval, a dead target is found sooner than promised, and
// an outage that is shorter than that does no harm.
func (h Health) doubt() time.Duration { return h.Interval / 2 }

// period is the time between the starts of checks otherwise: the interval, or
// less where only that keeps the promise.
func (h Health) period() time.Duration { return min(h.Interval, h.longestPeriod()) }

// longestPeriod is the longest one that keeps the promise. The worst case is a target that dies
// right after a good check and swallows packets from then on: a period passes,
// then each check takes its whole timeout.
func (h Health) longestPeriod() time.Duration {
	promise := h.Interval*time.Duration(h.Unhealthy) + grace - reserve
	between := max(h.doubt(), h.Timeout)
	return promise - h.Timeout - between*time.Duration(h.Unhealthy-1)
}
