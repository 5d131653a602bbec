package clusters

import (
	"os"
	"testing"
)

// connectTwo starts west and east with a client each and the Service web in east, and connects them. It captures the packets
// between them from the start.
func connectTwo(t *testing.T) (*operator, capture) {
	o := startTwo(t)
	packets := o.rig.startCapture(t)
	t.Log(o.run(t, "connect --context west --context east --image "+o.images.product))
	o.logDuration(t, "connected")
	return o, packets
}

// startTwo is connectTwo without Isthmus.
func startTwo(t *testing.T, stacks ...stack) *operator {
	if os.Getenv(kubeconfigsEnv) != "" {
		t.Skip("it needs clusters of its own")
	}
	t.Setenv(clustersEnv, "2")
	t.Setenv(keepEnv, "")
	f := startStacks(t, stacks, "1.12.1")
	for _, c := range f.clusters {
		c.apply(t, f.renderManifest(c, client))
	}
	f.clusters[1].apply(t, f.renderManifest(f.clusters[1], web))
	return newOperator(t, f)
}
