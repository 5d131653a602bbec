package probe

import (
	"context"
	"crypto/x509"
	"errors"
	"net/url"
	"slices"
	"strings"
	"time"
)

// The check of a remote cluster's tunnel differs from that of other gateways. It may pass through a relay, the certificate
// must name the cluster, and the timeout adapts to a slow path. A relay is a cluster that forwards traffic for one that
// accepts no connections.

// ErrDirect says that no relay is on the path to a target.
var ErrDirect = errors.New("not relayed")

// checkTunnel checks a tunnel through its relay, or directly if it has none.
func (p *Prober) checkTunnel(ctx context.Context, t Target, timeout time.Duration) result {
	relayed, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	switch rtt, err := p.cfg.Relayed(relayed, t); {
	case errors.Is(err, ErrDirect):
		return check(ctx, p.dialerFor(t.Check), t, timeout)
	case err != nil:
		return result{problem: err.Error(), silent: true, isRelayed: true}
	default:
		return result{rtt: rtt}
	}
}

// namesCluster reports whether a certificate has a SPIFFE ID of a cluster. This detects wrong addresses and load balancers that
// terminate TLS. The tunnel verifies the signature.
func namesCluster(cert *x509.Certificate, cluster string) bool {
	return slices.ContainsFunc(cert.URIs, func(u *url.URL) bool {
		return u.Scheme == "spiffe" && strings.HasPrefix(u.Path, "/cluster/"+cluster+"/")
	})
}

// mayBeSlow reports whether a failed check might pass with more time. One that cannot even connect directly would not.
// rtt is the time to connect, so a check that fails after connecting has one too.
func (r result) mayBeSlow() bool { return r.isRelayed || r.rtt > 0 }

const (
	// maxTunnelTimeout allows for the three round trips of a check, at 2 s each.
	maxTunnelTimeout = 8 * time.Second
	// maxFirstVerdictTimeout also allows for the connection to a relay, which makes seven round trips.
	maxFirstVerdictTimeout = 15 * time.Second
)

// adaptTimeout sets the timeout of a tunnel's next check, after observe has recorded r. A good check sets it to twice
// the time that it took. A check that times out doubles it, but only once the tunnel is down: doubling earlier would
// delay that verdict. Health.Timeout remains the minimum.
func (p *targetProbe) adaptTimeout(r result, took time.Duration, h Health) {
	timeout := max(p.timeout, h.Timeout)
	switch {
	case r.problem == "":
		timeout = 2 * max(took, r.rtt)
	case p.state.Status == Down && took >= timeout:
		timeout *= 2
	}
	p.timeout = min(timeout, maxTunnelTimeout)

	// An Unknown tunnel has never passed, so streak counts its failures. Its path may only be slow, so the check that
	// would mark it as down may take one period longer. The deadline for detecting a failure allows that: it includes
	// a period between the last good check and the first failed one (Health.longestPeriod), which was not spent here.
	isBeforeFirstVerdict := p.state.Status == Unknown && p.streak == h.Unhealthy-1
	if isBeforeFirstVerdict && r.mayBeSlow() {
		p.timeout = min(h.Timeout+h.longestPeriod(), maxFirstVerdictTimeout)
	}
}
