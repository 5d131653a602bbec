package status

import (
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"
	"unicode"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/status/api"
)

// statusChecks are the checks behind `isthmus status`, most severe first. Each calls add for a problem that affects clients or needs
// action now, and note for anything else.
var statusChecks = []func(*findings){
	(*findings).checkCertificateExpired, // the cause of all that follows
	(*findings).checkRevocations,
	(*findings).checkClusterDNS,
	(*findings).checkAddress,
	(*findings).checkRelaySessions,
	(*findings).checkReachable,
	(*findings).checkPublishing,
	(*findings).checkHeartbeats,
	(*findings).checkSync,
	(*findings).checkAbsentClusters,
	(*findings).checkSeeds,
	(*findings).checkGatewayHealth,
	(*findings).checkRelayedPaths,
	(*findings).checkRelayVersions,
	(*findings).checkRoutes,
	(*findings).checkPorts,
	(*findings).checkDrained,
	(*findings).checkAddressConflicts,
	(*findings).checkVersions,
	(*findings).checkManagedObjects,
	(*findings).checkImports,
	(*findings).checkGatewaySets,
	(*findings).checkMissingGateways,
	(*findings).checkTunnels,
	(*findings).checkPlaintext,
	(*findings).checkIsolation,
	(*findings).checkClientRules,
	(*findings).checkEndpoints,
	(*findings).checkExports,
	(*findings).checkCertificateRenewal,
	(*findings).checkConfig,
}

// findings collects the problems and notes of a Status.
type findings struct {
	*api.Status
	state State
}

// runChecks fills in the problems and notes of an otherwise complete Status.
func runChecks(s *api.Status, state State) {
	s.Problems, s.Revoked = []api.Problem{}, state.Revoked
	f := findings{s, state}
	for _, check := range statusChecks {
		check(&f)
	}
}

// add records a problem with a cluster. Problems make `isthmus status` fail.
func (f *findings) add(cluster, remedy, format string, args ...any) {
	f.Problems = append(f.Problems, newProblem(cluster, remedy, format, args))
}

// note records something that needs no action now.
func (f *findings) note(cluster, remedy, format string, args ...any) {
	f.Notes = append(f.Notes, newProblem(cluster, remedy, format, args))
}

func newProblem(cluster, remedy, format string, args []any) api.Problem {
	return api.Problem{Cluster: cluster, Text: strings.Map(printable, fmt.Sprintf(format, args...)), Remedy: remedy}
}

// printable replaces terminal control characters. Some texts come from remote clusters.
func printable(r rune) rune {
	if unicode.IsPrint(r) {
		return r
	}
	return ' '
}

// maxListed is how many services or gateways a problem lists.
const maxListed = 3

// joinFirst joins the first few names and counts the rest.
func joinFirst(all []string) string {
	if more := len(all) - maxListed; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(all[:maxListed], ", "), more)
	}
	return strings.Join(all, ", ")
}

// summary returns the worst problem, or says that there is none.
func summary(s *api.Status) string {
	switch n := len(s.Problems); {
	case n == 2:
		return s.Problems[0].Text + ", and 1 more problem"
	case n > 2:
		return fmt.Sprintf("%s, and %d more problems", s.Problems[0].Text, n-1)
	case n == 1:
		return s.Problems[0].Text
	case len(s.Clusters) == 1:
		return "1 cluster, no remote clusters yet"
	}
	return fmt.Sprintf("%d clusters, all reachable", len(s.Clusters))
}

// remedyRenew is the remedy for a certificate that expires.
const remedyRenew = "run `isthmus connect` again if it installed this cluster. Otherwise run `isthmus pki issue`, or check why the certificate is not renewed. If the date does not change, the root CA is expiring: rotate it as in docs/operation.md"

// checkCertificateExpired reports an expired certificate.
func (f *findings) checkCertificateExpired() {
	if c := f.Certificate; c != nil && time.Now().After(c.NotAfter) {
		f.add(f.Cluster, "remote clusters refuse it: "+remedyRenew, "this watcher's certificate expired on %s", c.NotAfter.Format(time.DateOnly))
	}
}

// checkCertificateRenewal reports a certificate that is overdue for renewal.
func (f *findings) checkCertificateRenewal() {
	if c := f.Certificate; c != nil && time.Now().After(c.RenewBy) && !time.Now().After(c.NotAfter) {
		f.add(f.Cluster, remedyRenew, "this watcher's certificate expires on %s", c.NotAfter.Format(time.DateOnly))
	}
}

// checkClusterDNS reports why Pods cannot resolve names of remote clusters.
func (f *findings) checkClusterDNS() {
	for _, fault := range f.state.DNS {
		if fault.Hurts {
			f.add(f.Cluster, fault.Remedy, "%s", fault.Text)
		} else {
			f.note(f.Cluster, fault.Remedy, "%s", fault.Text)
		}
	}
}

// addressGracePeriod is how long a cloud may take to provision a load balancer or replace an API server, with a margin.
const addressGracePeriod = 5 * time.Minute

// checkAddress reports why the watcher does not know its public address.
func (f *findings) checkAddress() {
	err := f.state.NoAddress
	soon := f.Ready && time.Since(f.state.NoAddressSince) < addressGracePeriod
	var request *url.Error
	switch {
	case err == nil:
	case errors.As(err, &request): // omit the URL: its address means nothing to the user
		add := f.add
		if soon { // an upgrade of the control plane takes minutes
			add = f.note
		}
		add(f.Cluster, "check that it is up, and that network policies and firewalls allow egress from the watchers to its port (443 or 6443). "+
			"Names still resolve, but local changes do not reach remote clusters", "the API server is unreachable: %v", request.Err)
	case soon:
		f.note(f.Cluster, "wait a few minutes for the load balancer. The local cluster works meanwhile",
			"remote clusters can't reach this watcher yet: %v", err)
	default:
		f.add(f.Cluster, "check `kubectl -n isthmus describe service isthmus-gossip`. Without load balancers, run `isthmus connect` again, "+
			"change the Service's type to NodePort, or set gossip.advertise in watcher.yaml", "remote clusters can't reach this watcher: %v", err)
	}
}

// checkPublishing reports why this watcher does not publish, or has an incomplete table.
func (f *findings) checkPublishing() {
	if f.Problem != "" {
		f.add(f.Cluster, "fix this error. Until then, remote clusters serve the last known records of "+f.Cluster, "nothing is published: %s", f.Problem)
	}
	if len(f.Waiting) > 0 {
		f.add(f.Cluster, "open TCP port 7946 to one of them and check the certificates; if none of them exists any more, see docs/troubleshooting.md",
			"the table was lost and no remote cluster is reachable, so names of %s get SERVFAIL", joinFirst(f.Waiting))
	}
	if !f.Ready && len(f.Problems) == 0 {
		f.add(f.Cluster, "if this lasts longer than a minute, check the watcher's log",
			"this watcher is not ready, its table is not synced yet")
	}
}

// checkConfig reports errors in watcher.yaml.
func (f *findings) checkConfig() {
	if len(f.Config.Errors) > 0 {
		f.add(f.Cluster, "fix it now: the watcher would fail at its next restart", "watcher.yaml is invalid and was not applied")
	}
	if network, others := discovery.Overlapping(f.Cluster, *f.state.Table.Records()); len(others) > 0 {
		f.add(f.Cluster, "give them different networks in watcher.yaml, or none: clients may reach wrong Pods",
			"%s uses the same addresses in network %s as %s", f.Cluster, network, joinFirst(others))
	}
}
