package sim

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
)

// WritePlots writes plots to a directory: the convergence time for each number of clusters, and the bytes sent.
func WritePlots(dir string, results []*Result) error {
	byClusters := map[int][]*Result{}
	for _, r := range results {
		byClusters[r.Clusters] = append(byClusters[r.Clusters], r)
	}
	for _, n := range slices.Sorted(maps.Keys(byClusters)) {
		if err := plotConvergence(filepath.Join(dir, fmt.Sprintf("convergence-%d.svg", n)), byClusters[n]); err != nil {
			return err
		}
	}
	return plotBytes(filepath.Join(dir, "bytes.svg"), results)
}

// plotConvergence draws which share of the changes all watchers showed after a
// time.
func plotConvergence(path string, results []*Result) error {
	p := newPlot(fmt.Sprintf("%d clusters × %d watchers: a change is shown by all", results[0].Clusters, results[0].watchersPerCluster()))
	x := axis{min: 0.1, max: 60, from: left, to: plotWidth - right}
	y := axis{min: 1, max: 1000, from: top, to: plotHeight - bottom} // of what is still missing, per mille, from the top
	for _, v := range x.ticks() {
		p.vertical(x.at(v), fmt.Sprintf("%g s", v))
	}
	for _, v := range []float64{1, 10, 100, 500} {
		p.horizontal(y.at(v), fmt.Sprintf("%g %%", 100-v/10))
	}
	for _, r := range results {
		var xy [][2]float64
		for i, d := range r.Last {
			missing := 1000 * float64(r.Changes-i-1) / float64(r.Changes)
			xy = append(xy, [2]float64{x.at(d.Seconds()), y.at(max(missing, 1))})
		}
		p.line(fmt.Sprintf("%g %% loss", 100*r.Link.Loss), xy)
	}
	p.axes("time since the change", "share of changes")
	return p.save(path)
}

// plotBytes plots the bytes that a watcher sends against the number of clusters.
func plotBytes(path string, results []*Result) error {
	p := newPlot("sent by a watcher, headers included, 10 changes a minute in each cluster")
	x := axis{min: 10, max: 500, from: left, to: plotWidth - right}
	y := axis{min: 1000, max: 1e5, from: plotHeight - bottom, to: top}
	byLoss := map[float64][][2]float64{}
	clusters := map[int]bool{}
	for _, r := range results {
		clusters[r.Clusters] = true
		sent := r.perWatcher(r.Sent.Sum.Estimate())
		byLoss[r.Link.Loss] = append(byLoss[r.Link.Loss], [2]float64{x.at(float64(r.Clusters)), y.at(sent)})
	}
	for n := range clusters {
		p.vertical(x.at(float64(n)), fmt.Sprint(n))
	}
	for _, v := range y.ticks() {
		p.horizontal(y.at(v), fmt.Sprintf("%g kB/s", v/1000))
	}
	p.bar(y.at(barBytes), "50 kB/s")
	for _, loss := range slices.Sorted(maps.Keys(byLoss)) {
		p.line(fmt.Sprintf("%g %% loss", 100*loss), byLoss[loss])
	}
	p.axes("clusters", "bytes a second")
	return p.save(path)
}
