package export

import (
	"strconv"
	"strings"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
)

// This file reads the annotations that say when clients change clusters.

// setFailover changes a record's settings, which stay nil while all have their defaults.
func setFailover(out *discovery.Service, change func(*discovery.Failover)) {
	f := out.FailoverSettings()
	change(&f)
	if f != (discovery.Failover{}) {
		out.Failover = &f
	}
}

// readPriority gives an invalid value the last place: its owner has meant something other than the default, which is the first.
func readPriority(text string, out *discovery.Service, r *report) {
	n, err := strconv.ParseUint(strings.TrimSpace(text), 10, 32)
	if err != nil || n > discovery.MaxPriority {
		r.problem("annotation %s: %.80q is not a number from 0 to %d, so this cluster comes last", word(AnnotationPriority), text, discovery.MaxPriority)
		n = discovery.MaxPriority
	}
	setFailover(out, func(f *discovery.Failover) { f.Priority = uint32(n) })
}

func readFailoverDelay(text string, out *discovery.Service, r *report) {
	delay := parseSeconds(AnnotationFailoverDelay, text, r)
	if delay > 0 && out.Kind != discovery.KindClusterIP {
		r.problem("annotation %s has no effect, because only a ClusterIP stays while there is no endpoint: annotate a Service that has one", word(AnnotationFailoverDelay))
		return
	}
	setFailover(out, func(f *discovery.Failover) { f.Delay = delay })
}

func readCloseAfter(text string, out *discovery.Service, r *report) {
	after := parseSeconds(AnnotationCloseAfter, text, r)
	setFailover(out, func(f *discovery.Failover) { f.CloseAfter = after })
}

// parseSeconds parses a duration in whole seconds. It returns 0 for an invalid one.
func parseSeconds(name word, text string, r *report) time.Duration {
	d, err := time.ParseDuration(strings.TrimSpace(text))
	isInRange := d >= 0 && d <= discovery.MaxFailoverTime
	if err != nil || !isInRange || d%time.Second != 0 {
		r.problem("annotation %s: %.80q is not a duration in whole seconds up to 24h: write it like 30s or 2m", name, text)
		return 0
	}
	return d
}
