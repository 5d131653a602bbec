package install

import (
	"context"
	"net/netip"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/internal/install/kubeclient"
	traffic "github.com/isthmus-dns/isthmus/internal/tunnel"
)

// killMargin is how long before the end of its Pod's grace period a tunnel resets its connections.
const killMargin = 10 * time.Second

// reportClosing says how many connections the replaced tunnel Pods still carry, and when they end. It takes the time from the Pods,
// because those of older versions do not report it.
func (f *fleet) reportClosing(ctx context.Context, c *cluster) error {
	pods, err := c.Client.CoreV1().Pods(namespace).List(ctx, metav1.ListOptions{LabelSelector: "app.kubernetes.io/name=isthmus-tunnel"})
	if err != nil {
		return err
	}
	var sum traffic.Traffic
	for _, pod := range pods.Items {
		if pod.DeletionTimestamp == nil {
			continue
		}
		_ = c.ForwardPod(ctx, pod.Name, kubeclient.HTTPPort, func(address string) error { // fails for a Pod that has just exited
			rows, err := traffic.AskTraffic(ctx, netip.MustParseAddrPort(address))
			if open := traffic.OpenConnections(rows); open > 0 {
				sum.Add(traffic.Traffic{Closing: open, ClosesAt: pod.DeletionTimestamp.Add(-killMargin)})
			}
			return err
		})
	}
	if sum.Closing > 0 {
		f.report(c, "%s. The value tunnel.graceSeconds sets that time for the next upgrade", traffic.DescribeClosing(sum.Closing, sum.ClosesAt))
	}
	return nil
}
