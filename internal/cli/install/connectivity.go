package install

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/finding"
	"github.com/isthmus-dns/isthmus/discovery/liveness"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
	"github.com/isthmus-dns/isthmus/internal/cli/install/values"
)

const (
	// peersTimeout is how long watchers may take to exchange heartbeats.
	peersTimeout = 45 * time.Second
	// secretTimeout covers the kubelet's update of a mounted Secret: up to a minute for its sync period, and another for its cache.
	secretTimeout = 3 * time.Minute
	// firstTestTimeout covers the provisioning of a cloud load balancer. `isthmus test` expects it to exist, and uses testTimeout.
	firstTestTimeout = 5 * time.Minute
	testTimeout      = 30 * time.Second
)

// awaitPeers waits until the cluster has heartbeats from all others in the fleet. A single cluster waits for any peer that it
// accepts, such as one that invited it.
func (f *fleet) awaitPeers(ctx context.Context, c *cluster) error {
	limit, reason := f.peersLimit()
	hint := ""
	err := f.progress(c).Await(ctx, limit, func(ctx context.Context) (string, error) {
		s, err := c.status(ctx)
		if err != nil {
			return "", err
		}
		reachable, alone := map[string]bool{}, true
		for _, other := range s.Clusters {
			reachable[other.Name] = other.AgeSeconds != nil && !liveness.IsSilent(s.Silent(&other))
			alone = alone && (other.Name == c.Name || !reachable[other.Name])
		}
		var missing []string
		for _, other := range f.clusters {
			if !reachable[other.Name] {
				missing, hint = append(missing, other.Name), other.addressHint()
			}
		}
		if known := c.acceptedPeerNames(); alone && len(f.clusters) == 1 && len(known) > 0 {
			missing = []string{strings.Join(known, " or ")}
		}
		if len(missing) == 0 {
			return "", nil
		}
		text := "waiting for a heartbeat from " + finding.JoinMany(missing) + reason
		for _, p := range s.Problems {
			return text, kubeclient.Transient("%s: %s", p.Text, p.Remedy)
		}
		return text, nil
	})
	if err != nil {
		return fmt.Errorf("%w%s", err, hint)
	}
	return nil
}

// acceptedPeerNames returns the peers whose heartbeats the cluster's import rules let in. The rules match names, so a peer that is
// known only by its address counts as accepted.
func (c *cluster) acceptedPeerNames() []string {
	rules := part.Import{Allow: values.AllowedClusters.Get(c.values), Deny: values.DeniedClusters.Get(c.values)}
	return slices.DeleteFunc(c.peerNames(), func(name string) bool {
		hasName := c.peers[name].Address != name
		return hasName && !rules.Accepts(name)
	})
}

// peersLimit returns how long awaitPeers waits, and why if that is longer than usual.
func (f *fleet) peersLimit() (limit time.Duration, reason string) {
	limit = peersTimeout
	for _, c := range f.clusters {
		if len(c.secrets) > 0 && f.mayNeedNewCertificates(c) && secretTimeout > limit {
			limit, reason = secretTimeout, " (new certificates reach Pods within two minutes)"
		}
		if left := time.Until(c.warmsUpUntil).Round(time.Minute); left > limit {
			limit, reason = left, " (a new load balancer can take 10 minutes to forward connections)"
		}
	}
	return limit, reason
}

// mayNeedNewCertificates reports whether heartbeats may resume only once the kubelets have brought new certificates to running Pods.
func (f *fleet) mayNeedNewCertificates(c *cluster) bool {
	// A cluster can be cut off before it receives its own revocation. With a single context, connect has no other watcher to query.
	isCutOff := c.installed && len(c.peers) > 0 && !c.seesPeers
	mayMissRevocation := isCutOff && len(f.clusters) == 1
	return c.expired || c.hasRevocation || mayMissRevocation
}

// testConnectivity returns a step in which a Pod in each cluster sends a request to a service in each other cluster.
func (f *fleet) testConnectivity(limit time.Duration) func(context.Context) error {
	return func(ctx context.Context) error {
		if err := f.refuseEmptyTest(); err != nil {
			return err
		}

		defer f.deleteTestServers(ctx)
		start := func(ctx context.Context, c *cluster) error { return f.site(c).StartServer(ctx, f.names()) }
		if err := f.inParallel(start)(ctx); err != nil {
			return err
		}
		var all []*testSite
		for _, c := range f.clusters {
			all = append(all, f.site(c))
		}
		return f.inParallel(func(ctx context.Context, from *cluster) error {
			if err := f.probeOthers(ctx, from, limit); err != nil {
				return err
			}

			var err error
			from.isMasqueraded, err = f.site(from).ReportMasquerading(ctx, all, f.site(from).Request)
			return err
		})(ctx)
	}
}

// concludeTest ends `isthmus test` with one line that says whether it has passed, and what to do next. After a failure, that is the
// last line of the error.
func (f *fleet) concludeTest(err error) error {
	if errors.Is(err, kubeclient.ErrInterrupted) {
		return err
	}
	if err != nil {
		return fmt.Errorf("%w\nthe test failed: fix the cause above, and run it again", err)
	}

	_, err = fmt.Fprintf(f.Out, "\n%s\n", f.testVerdict())
	return err
}

// testVerdict describes a test in which no request has failed.
func (f *fleet) testVerdict() string {
	skipped := len(f.skippedDirections())
	tested := f.directions() - skipped

	var masqueraded []string
	for _, from := range f.clusters {
		if from.isMasqueraded {
			masqueraded = append(masqueraded, from.Name)
		}
	}

	switch {
	case tested == 0:
		return "Not tested: every direction was skipped. Fix the causes above, or send a request to one of your own services."
	case skipped > 0:
		return fmt.Sprintf("Passed in %d of %d directions. To test the others, fix the causes in the lines with \"skipping\" above.",
			tested, tested+skipped)
	case len(masqueraded) > 0:
		return fmt.Sprintf("Passed with a warning: the tunnel can't identify the Pods of %s. Fix that before you use client rules.",
			finding.JoinMany(masqueraded))
	}
	return fmt.Sprintf("Passed: Pods in %s reach each other. To export a Service of your own, annotate it with isthmus.dev/export=true.",
		finding.JoinMany(f.names()))
}

func (f *fleet) site(c *cluster) *testSite {
	return &testSite{
		Cluster: &c.Cluster, Progress: f.progress(c), Namespace: c.ownNamespace(), Values: c.values, NeedsDNSConfig: c.needsDNSConfig(),
	}
}

func (f *fleet) probeOthers(ctx context.Context, from *cluster, limit time.Duration) error {
	for _, to := range f.clusters {
		if to == from {
			continue
		}
		if reason := skipReason(from, to); reason != "" {
			f.report(from, "skipping the test of %s", reason)
			continue
		}
		probe := func(ctx context.Context) (string, error) {
			return f.site(from).Probe(ctx, f.site(to), to.gatewayRemedy(from), f.site(from).Request)
		}
		if err := f.progress(from).Await(ctx, limit, probe); err != nil {
			return err
		}
		f.report(from, "a Pod reached http://%s in %s", f.site(to).Host(), to.Name)
	}
	return nil
}

// skipReason returns the name of a cluster and why the other can't reach its test server, or "" if it can.
func skipReason(from, to *cluster) string {
	switch {
	case to.foreign != nil && to.foreign.hasDefaultGateways:
		return ""
	case values.ExposeMode.Get(to.values) == "none":
		return to.Name + ", where exported Services get no gateway (--expose)"
	case to.exposesByTunnel() && !from.hasTunnel():
		return fmt.Sprintf("%s, whose exported Services require a tunnel. %s has none (%s)", to.Name, from.Name, from.tunnelRemedy())
	}
	return ""
}

// directions counts the ordered pairs of clusters.
func (f *fleet) directions() int { return len(f.clusters) * (len(f.clusters) - 1) }

func (f *fleet) skippedDirections() (all []string) {
	for _, from := range f.clusters {
		for _, to := range f.clusters {
			if reason := skipReason(from, to); to != from && reason != "" {
				all = append(all, from.Name+" can't test "+reason)
			}
		}
	}
	return all
}

// refuseEmptyTest returns an error if no request would be sent, and an installation is foreign. Its settings are only inferred, so
// a skipped test may not be what the user has chosen.
func (f *fleet) refuseEmptyTest() error {
	if !slices.ContainsFunc(f.clusters, func(c *cluster) bool { return c.foreign != nil }) {
		return nil
	}

	reasons := f.skippedDirections()
	if len(reasons) < f.directions() {
		return nil
	}
	return fmt.Errorf("no request was sent: give exported Services a gateway with --expose, or request one of your own services\n%s",
		strings.Join(reasons, "\n"))
}

// deleteTestServers deletes the test namespaces, even after an interruption.
func (f *fleet) deleteTestServers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), kubeclient.RequestTimeout)
	defer cancel()
	_ = f.inParallel(func(ctx context.Context, c *cluster) error {
		if err := deleteHelloServer(ctx, &c.Cluster); err != nil {
			f.report(c, "delete the namespace %s: %v", kubeclient.TestNamespace, err)
		}
		return nil
	})(ctx)
}
