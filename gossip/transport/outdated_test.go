package transport

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery/finding"
	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/test/lib/catest"
	"github.com/isthmus-dns/isthmus/test/lib/freeport"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// refusedClusters returns the clusters whose certificates a transport reports as refused, each with the reason.
func refusedClusters(r *running) map[string]string {
	isOther := func(f finding.Finding) bool { return f.Code != finding.CertificateRefused }
	return finding.Causes(slices.DeleteFunc(r.Findings(), isOther))
}

// TestOutdatedCertificates: a cluster with an expired certificate is reported, whichever side connects. A certificate
// from an untrusted CA cannot get a cluster reported.
func TestOutdatedCertificates(t *testing.T) {
	t.Parallel()
	prod, foreign := newAuthority(t, "prod"), newAuthority(t, "prod")
	expired := func(a *trust.Authority, cluster string) *running {
		id, _ := catest.Cert{CA: a, Cluster: cluster, Role: trust.Watcher, Lifetime: -time.Minute}.Load(t, a, prod)
		return start(t, Config{Name: "w0." + cluster, Identity: id})
	}
	east, north, south := expired(prod, "east"), expired(prod, "north"), expired(foreign, "south")
	west := start(t, Config{Name: "w0.west", Identity: identity(t, prod, "west", trust.Watcher)})
	require.Empty(t, refusedClusters(west))
	for _, dials := range [][2]*running{{west, east}, {north, west}, {west, south}} {
		_, err := dialStream(t, dials[0], dials[1].peer())
		require.Error(t, err)
	}
	why := "its certificate expired on " + east.cfg.Identity.NotAfter().UTC().Format(time.DateOnly)
	wait.For(t, func(try wait.Try) { require.Len(try, refusedClusters(west), 2) })
	require.Equal(t, map[string]string{"east": why, "north": why}, refusedClusters(west))
	for _, f := range west.refusedCertFindings() {
		require.Equal(t, "this cluster refuses its watchers: "+why, f.Text)
		require.Equal(t, "renew the certificate of "+f.Subject.Cluster+": "+finding.RemedyRenew, f.Remedy)
	}
}

// TestRenewedCertificateIsForgotten: a later partition must not be blamed on the old certificate.
func TestRenewedCertificateIsForgotten(t *testing.T) {
	t.Parallel()
	prod := newAuthority(t, "prod")
	west := start(t, Config{Name: "w0.west", Identity: identity(t, prod, "west", trust.Watcher)})
	east := start(t, Config{Name: "w0.east", Identity: identity(t, prod, "east", trust.Watcher)})
	refuse := func(cluster string) {
		expired := x509.CertificateInvalidError{Cert: &x509.Certificate{}}
		west.recordRefusedCert(&trust.RefusedError{Vouched: trust.ID{Cluster: cluster}, Err: expired})
	}

	refuse("north")
	for _, dials := range [][2]*running{{east, west}, {west, east}} {
		refuse("east")
		_, err := dialStream(t, dials[0], dials[1].peer())
		require.NoError(t, err)
		wait.For(t, func(try wait.Try) { require.NotContains(try, refusedClusters(west), "east") })
	}

	west.mu.Lock()
	west.refusedCerts["north"] = datedFinding{time.Now().Add(-time.Minute), west.refusedCerts["north"].finding}
	west.mu.Unlock()
	require.Regexp(t, `^this cluster last refused its watchers 1m\d+s ago: its certificate expired`, west.Findings()[0].Text)
}

func TestCertificateNotYetValid(t *testing.T) {
	west := start(t, Config{Name: "w0.west", Identity: identity(t, newAuthority(t, "prod"), "west", trust.Watcher)})
	early := &x509.Certificate{NotBefore: time.Date(2999, 1, 1, 0, 0, 0, 0, time.UTC)}
	west.recordRefusedCert(&trust.RefusedError{Vouched: trust.ID{Cluster: "east"}, Err: x509.CertificateInvalidError{Cert: early}})
	const why = "its certificate is valid from 2999-01-01T00:00:00Z, which is later than this machine's clock"
	require.Equal(t, map[string]string{"east": why}, refusedClusters(west))
	require.Contains(t, west.Findings()[0].Remedy, "correct the clock")
}

// TestDialErrorCodes: the code says whether new certificates would help, whichever side refuses. The pool relies on the
// error wrapping its cause once.
func TestDialErrorCodes(t *testing.T) {
	t.Parallel()
	prod, foreign := newAuthority(t, "prod"), newAuthority(t, "prod")
	west := start(t, Config{Name: "w0.west", Identity: identity(t, prod, "west", trust.Watcher)})
	east := start(t, Config{Name: "w0.east", Identity: identity(t, prod, "east", trust.Watcher)})
	id := identity(t, foreign, "south", trust.Watcher, prod)
	south := start(t, Config{Name: "w0.south", Identity: id})
	for name, tt := range map[string]struct {
		from *running
		to   gossip.Peer
		want finding.Code
	}{
		"we refuse":        {west, gossip.Peer{Addr: south.peer().Addr}, finding.CertificateRefused},
		"the peer refuses": {south, gossip.Peer{Addr: west.peer().Addr}, finding.CertificateRefused},
		"another cluster":  {west, gossip.Peer{Name: "w0.north", Addr: east.peer().Addr}, finding.HandshakeFailed},
	} {
		_, err := dialStream(t, tt.from, tt.to)
		require.Error(t, err, name)
		require.Equal(t, tt.want, finding.CodeOf(err), name)
		require.EqualError(t, err, describePeer(tt.to)+": "+errors.Unwrap(err).Error(), name)
	}
}

// TestFailedHandshake: a cluster is reported while TLS is the reason why its dials fail, whichever side refuses.
func TestFailedHandshake(t *testing.T) {
	t.Parallel()
	prod, foreign := newAuthority(t, "prod"), newAuthority(t, "prod")
	west := start(t, Config{Name: "w0.west", Identity: identity(t, prod, "west", trust.Watcher)})
	east := start(t, Config{Name: "w0.east", Identity: identity(t, prod, "east", trust.Watcher)})
	withOtherCA := start(t, Config{Name: "w0.east", Identity: identity(t, foreign, "east", trust.Watcher, prod)})

	plain := httptest.NewServer(http.NotFoundHandler())
	defer plain.Close()
	outdated := httptest.NewUnstartedServer(http.NotFoundHandler())
	outdated.TLS = &tls.Config{MaxVersion: tls.VersionTLS12}
	outdated.StartTLS()
	defer outdated.Close()

	terminating := httptest.NewUnstartedServer(http.NotFoundHandler())
	terminating.TLS = &tls.Config{NextProtos: []string{ProtoGossip}}
	terminating.StartTLS()
	defer terminating.Close()
	closing := httptest.NewUnstartedServer(nil)
	closing.Config.ReadTimeout = time.Nanosecond // as a load balancer without backends, or a server that wants the PROXY protocol
	closing.Start()
	defer closing.Close()

	reportedAfterDial := func(addr string) []finding.Finding {
		_, _ = dialStream(t, west, gossip.Peer{Name: "w0.east", Addr: addr})
		return slices.DeleteFunc(west.Findings(), func(f finding.Finding) bool { return f.Code != finding.HandshakeFailed })
	}
	for _, tt := range []struct{ addr, cause, remedy string }{
		{plain.Listener.Addr().String(), "does not look like a TLS handshake", "TCP connects, but TLS fails"},
		{outdated.Listener.Addr().String(), "protocol version not supported", "TCP connects, but TLS fails"},
		{terminating.Listener.Addr().String(), "peer refused", "no TLS termination"},
		{closing.Listener.Addr().String(), "w0.east at", "PROXY protocol"},
		{withOtherCA.peer().Addr, "does not chain to a trusted root CA", "from the same CA"},
	} {
		got := reportedAfterDial(tt.addr)
		require.Len(t, got, 1, tt.cause)
		require.Equal(t, "east", got[0].Subject.Cluster)
		require.Contains(t, got[0].Text, tt.cause)
		require.Contains(t, got[0].Remedy, tt.remedy)
	}

	require.Empty(t, reportedAfterDial(freeport.Addr(t)), "the port is closed now")
	require.NotEmpty(t, reportedAfterDial(plain.Listener.Addr().String()))
	require.Empty(t, reportedAfterDial(east.peer().Addr))
}
