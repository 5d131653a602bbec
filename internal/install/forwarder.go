package install

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"k8s.io/client-go/tools/clientcmd"

	"github.com/isthmus-dns/isthmus/discovery/lognews"
	"github.com/isthmus-dns/isthmus/internal/install/kubeclient"
	"github.com/isthmus-dns/isthmus/internal/install/values"
)

// forwarderName is the name of the chart's objects for dnsForwarding.
const forwarderName = "isthmus-dns-forwarder"

const (
	// forwardInterval is how soon a Corefile that was reset gets the block again. A pass without a change is five small reads.
	forwardInterval = 15 * time.Second
	// maxForwardBackoff bounds the pause after failures, each of which may have started a trial Pod.
	maxForwardBackoff = 5 * time.Minute
)

// ForwarderOptions are the flags of `isthmus forward-dns`.
type ForwarderOptions struct {
	Kubeconfig string // "" in a Pod
	Namespace  string // of the Service isthmus-dns
	Zones      []string
	Remove     bool
	HTTP       string // for the kubelet's probes
	Logger     *slog.Logger
}

// ForwardDNS keeps the cluster DNS forwarding the zones to the agents, with the same edits as Connect, until ctx ends. It is ready
// once a pass has succeeded.
func ForwardDNS(ctx context.Context, o ForwarderOptions) error {
	config, err := clientcmd.BuildConfigFromFlags("", o.Kubeconfig)
	if err != nil {
		return fmt.Errorf("API server: %w: run this in a Pod, or set --kubeconfig", err)
	}
	c := &cluster{Cluster: kubeclient.Cluster{Context: "CONTEXT"}, stored: newStored()}
	if err := c.Connect(config); err != nil {
		return err
	}
	c.namespace = o.Namespace
	values.AgentZones.Set(c.values, o.Zones)
	var ready atomic.Bool
	stop, err := serveProbes(o.HTTP, &ready)
	if err != nil {
		return err
	}
	defer stop()
	log := lognews.Logger(o.Logger)
	f := &fleet{log: log}
	for pause := forwardInterval; ; {
		if err := f.reconcileDNS(ctx, c, o.Remove); err == nil {
			pause = forwardInterval
			ready.Store(true)
		} else if ctx.Err() == nil {
			log.Error("cluster DNS not configured", "error", err)
			pause = min(2*pause, maxForwardBackoff)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pause):
		}
	}
}

func (f *fleet) reconcileDNS(ctx context.Context, c *cluster, remove bool) error {
	version, err := c.Client.Discovery().ServerVersion()
	if err != nil {
		return err
	}
	if c.Version = version.GitVersion; remove {
		return f.stopForwarding(ctx, c)
	}
	return f.configureDNS(ctx, c)
}

func serveProbes(address string, ready *atomic.Bool) (stop func(), err error) {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("--http: %w: choose a free port", err)
	}
	s := &http.Server{ReadHeaderTimeout: 5 * time.Second, IdleTimeout: time.Minute, MaxHeaderBytes: 16 << 10}
	s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/readyz" && !ready.Load() {
			http.Error(w, "the cluster DNS is not configured yet: see the log", http.StatusServiceUnavailable)
		}
	})
	go func() { _ = s.Serve(l) }()
	return func() { _ = s.Close() }, nil
}
