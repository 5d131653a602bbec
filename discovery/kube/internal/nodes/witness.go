package nodes

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
	"github.com/isthmus-dns/isthmus/internal/pkg/nodeprobe"
)

// The API server is the witness that tells a dead node from a broken network between nodes: it gets a Pod's log from the kubelet.

const (
	// agentContainer is named in the request, because the API server refuses to choose if a webhook has injected a second one.
	agentContainer = "agent"
	// witnessTestInterval is how often a working witness is tested on a live node, and witnessRetry how soon after a failure.
	witnessTestInterval, witnessRetry = 5 * time.Minute, 15 * time.Second
	// witnessFailures in a row are reported. A single one may be that of an agent that is just being replaced.
	witnessFailures = 3
)

// askAPIServer implements nodeprobe.Config.Witness. It reads one byte of the log of a node's agent, of which a rollout has two.
func (d *Tracker) askAPIServer(ctx context.Context, node nodeprobe.Node) error {
	result := fmt.Errorf("node %s has no agent", node.Name)
	for _, e := range d.ownPods(agentService) {
		if *e.NodeName != node.Name {
			continue
		}

		pod := d.config.Client.CoreV1().RESTClient().Get().Namespace(d.config.Namespace).Resource("pods").Name(e.TargetRef.Name)
		pod = pod.MaxRetries(0) // or an API server that throttles would cause a timeout, which counts against the node
		err := pod.SubResource("log").Param("container", agentContainer).Param("limitBytes", "1").Do(ctx).Error()
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil || isKubeletError(err):
			result = fmt.Errorf("log of Pod %s: %w: %w", e.TargetRef.Name, nodeprobe.ErrUnreached, err)
		case !errors.Is(result, nodeprobe.ErrUnreached):
			result = fmt.Errorf("log of Pod %s: %w", e.TargetRef.Name, err)
		}
	}
	return result
}

// isKubeletError reports whether the API server may have failed to reach the kubelet. It has no reason of its own for that, and responds
// with an internal error. One about etcd is not the node's, and one about TLS proves that the node is alive.
func isKubeletError(err error) bool {
	var status apierrors.APIStatus
	if !errors.As(err, &status) || status.Status().Code != http.StatusInternalServerError {
		return false
	}
	text := err.Error()
	return !strings.Contains(text, "etcdserver:") && !strings.Contains(text, "x509:") && !strings.Contains(text, "tls:")
}

// testWitness finds out whether the witness works before a verdict depends on it, until ctx ends.
func (d *Tracker) testWitness(ctx context.Context) {
	failures := 0
	for pause := witnessRetry; backoff.Sleep(ctx, pause); {
		pause = witnessRetry
		isTested, err := d.prober.TestWitness(ctx)
		switch {
		case !isTested:
		case err == nil:
			failures = 0
			pause = witnessTestInterval
			d.witnessError.Store(nil)
		default:
			failures++
			if failures >= witnessFailures {
				d.witnessError.Store(&err)
			}
		}
	}
}
