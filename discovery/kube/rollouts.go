package kube

import (
	"time"

	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/internal/pkg/rollout"
)

// followRollouts returns [export.Input.Rollout] for one build of a record. The Services that this build does not use are forgotten.
func (w *controller) followRollouts(record item) func(export.Object, []string, map[string]bool) rollout.Nodes {
	before := w.rollouts[record]
	delete(w.rollouts, record)

	return func(service export.Object, chosen []string, isServing map[string]bool) rollout.Nodes {
		nodes, recheck := before[service].Next(time.Now(), chosen, isServing)
		if recheck > 0 {
			w.queue.AddAfter(record, recheck)
		}

		if w.rollouts[record] == nil {
			w.rollouts[record] = map[export.Object]rollout.Nodes{}
		}
		w.rollouts[record][service] = nodes
		return nodes
	}
}
