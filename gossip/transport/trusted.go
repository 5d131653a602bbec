package transport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net"
	"time"

	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// watchTrust verifies all open connections again when the certificate files or revocations change, until ctx ends.
// Otherwise an excluded cluster could stay connected indefinitely.
func (t *Transport) watchTrust(ctx context.Context) {
	for ctx.Err() == nil {
		changed := t.cfg.Identity.Changed()
		t.mu.Lock()
		open := maps.Clone(t.open)
		t.mu.Unlock()
		for c := range open {
			t.checkTrust(c)
		}
		wake.Wait(ctx, changed)
	}
}

// authenticated notes that the handshake of a connection is done. If the roots have
// changed since it began, the peer is checked again.
func (t *Transport) authenticated(c *conn, secured net.Conn) {
	if s, ok := secured.(*tls.Conn); ok {
		c.tls.Store(s)
		t.forgetRefusedCert(s)
		if t.cfg.Identity.Roots() != c.roots {
			t.checkTrust(c)
		}
	}
}

// checkTrust closes a connection whose peer is no longer trusted. It takes 0.1 ms.
func (t *Transport) checkTrust(c *conn) {
	s := c.tls.Load()
	if s == nil {
		return // it is in plaintext, or not yet authenticated
	}
	if err := t.cfg.Identity.Trusts(s.ConnectionState()); err != nil {
		t.metrics.cut.WithLabelValues(cutUntrusted).Inc()
		t.log.Warn("connection closed: peer is no longer trusted", "peer", c.RemoteAddr().String(), "error", err)
		_ = c.Close()
	}
}

// refusedCertTTL is how long a refused certificate counts. Watchers try each other every 15 s, so after refusedCertFresh something
// else is in the way, and the certificate may have been renewed.
const refusedCertTTL, refusedCertFresh = 2 * time.Minute, 30 * time.Second

// refusedCert records why a cluster's certificate was refused.
type refusedCert struct {
	at      time.Time
	finding finding.Finding
}

// recordRefusedCert records a handshake that failed because of a certificate's dates or the ledger. A trusted CA has
// signed the certificate, so an attacker cannot blame another cluster.
func (t *Transport) recordRefusedCert(err error) {
	var r *trust.RefusedError
	var invalid x509.CertificateInvalidError
	if !errors.As(err, &r) || r.Vouched.Cluster == "" {
		return
	}
	cluster := r.Vouched.Cluster
	f := finding.Finding{Code: finding.CertificateRefused, Subject: finding.Subject{Cluster: cluster}, Remedy: "renew the certificate of " + cluster + ": " + finding.RemedyRenew}
	switch {
	case !errors.As(err, &invalid):
		f.Cause = r.Err
	case time.Now().Before(invalid.Cert.NotBefore):
		f.Cause = fmt.Errorf("its certificate is valid from %s, which is later than this machine's clock", invalid.Cert.NotBefore.UTC().Format(time.RFC3339))
		f.Remedy = "correct the clock of this machine, or of the one that issued the certificate"
	default:
		f.Cause = fmt.Errorf("its certificate expired on %s", invalid.Cert.NotAfter.UTC().Format(time.DateOnly))
	}
	f.Text = "this cluster refuses its watchers: " + f.Cause.Error()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.refusedCerts[cluster] = refusedCert{time.Now(), f}
}

// forgetRefusedCert drops the refusal of a cluster whose watcher has passed a handshake since.
func (t *Transport) forgetRefusedCert(s *tls.Conn) {
	id, err := trust.PeerID(s.ConnectionState())
	if err != nil || id.Role != trust.Watcher {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.refusedCerts, id.Cluster)
}

// refusedCertFindings returns the clusters whose certificates were refused recently, in no order.
func (t *Transport) refusedCertFindings() (all []finding.Finding) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.refusedCerts {
		age := time.Since(c.at)
		if age > refusedCertFresh {
			c.finding.Text = fmt.Sprintf("this cluster last refused its watchers %s ago: %v", age.Truncate(time.Second), c.finding.Cause)
		}
		if age < refusedCertTTL {
			all = append(all, c.finding)
		}
	}
	return all
}

// Refused returns the clusters whose certificates were refused in the last two minutes because of their dates, a revocation or
// an expired invitation, each with the reason.
func (t *Transport) Refused() map[string]string { return finding.Causes(t.refusedCertFindings()) }
