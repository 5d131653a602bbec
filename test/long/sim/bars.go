package sim

import "time"

// The bars. All but barBeyond hold for up to barClusters clusters.
const (
	barClusters   = 500
	barBytes      = 50_000 // sent a second by a watcher on average, headers included
	barBytesSmall = 30_000 // the same with up to 100 clusters

	barWithoutLoss = 500 * time.Millisecond
	barBeyond      = 600 * time.Millisecond // without loss, for more clusters
	barWithLoss    = 3 * time.Second
	barLoss        = 0.1 // up to this loss
)

// Missed names the targets that a result misses. Convergence uses the stricter measure: 99 of 100 changes must reach
// the last watcher in time.
func (r *Result) Missed() []string {
	var out []string
	if r.Never > 0 {
		out = append(out, "lost")
	}
	last := Quantile(r.Last, 0.99)
	if r.Clusters > barClusters {
		if r.Link.Loss == 0 && last > barBeyond {
			out = append(out, "convergence")
		}
		return out
	}
	if r.Link.Loss == 0 && last > barWithoutLoss || r.Link.Loss <= barLoss && last > barWithLoss {
		out = append(out, "convergence")
	}
	if sent := r.perWatcher(r.Sent.Sum.Estimate()); r.Link.Loss <= barLoss && (sent > barBytes || r.Clusters <= 100 && sent > barBytesSmall) {
		out = append(out, "bytes")
	}
	return out
}
