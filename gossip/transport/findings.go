package transport

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/finding"
	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// A finding is a problem that `isthmus status` shows to the operator, with its cause and its remedy. This file reports
// why there is no connection to a remote cluster's watchers: we refuse their certificate, or our dials fail in or
// before the handshake. Findings also passes on duplicate member names.

const (
	// refusedCertFresh is how long a refusal is reported as current. Watchers retry every 15 s. If no further refusal follows
	// in this time, something else blocks the connection, and the certificate may have been renewed.
	refusedCertFresh = 30 * time.Second

	// refusedCertTTL is how long a refusal is reported at all.
	refusedCertTTL = 2 * time.Minute
)

// datedFinding records when and why a handshake with a cluster has last failed.
type datedFinding struct {
	at      time.Time
	finding finding.Finding
}

// Findings returns the clusters whose certificates were refused in the last two minutes because of their dates, a revocation or
// an expired invitation (see package trust), the clusters that cannot be dialed or whose handshakes fail, and the member names
// that two live processes use.
func (t *Transport) Findings() []finding.Finding {
	return slices.Concat(t.refusedCertFindings(), t.handshakeFindings(), t.unreachableFindings(), t.duplicates.Findings())
}

// refusedCertFindings returns the clusters whose certificates were refused recently, in no order.
func (t *Transport) refusedCertFindings() (all []finding.Finding) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, refused := range t.refusedCerts {
		f, age := refused.finding, time.Since(refused.at)
		if age >= refusedCertTTL {
			continue
		}
		if age > refusedCertFresh {
			f.Text = fmt.Sprintf("this cluster last refused its watchers %s ago: %v", age.Truncate(time.Second), f.Cause)
		}
		all = append(all, f)
	}
	return all
}

// recordRefusedCert records the error of a handshake, but only if a trusted CA has signed the refused certificate. So a
// client cannot invent a cluster or a cause.
//
// A client can still present a copy of a cluster's expired or revoked certificate, because the refusal comes before the
// proof of the key. That cluster is then reported until one of its watchers passes a handshake, or for refusedCertTTL.
func (t *Transport) recordRefusedCert(err error) {
	var refused *trust.RefusedError
	if !errors.As(err, &refused) || refused.Vouched.Cluster == "" { // Vouched is the identity that a trusted CA has signed
		return
	}
	cluster := refused.Vouched.Cluster

	f := finding.Finding{
		Code:    finding.CertificateRefused,
		Subject: finding.Subject{Cluster: cluster},
		Remedy:  "renew the certificate of " + cluster + ": " + finding.RemedyRenew,
	}
	var outOfDate x509.CertificateInvalidError
	isOutOfDate := errors.As(err, &outOfDate) // a vouched certificate can be invalid only because of its dates
	switch {
	case !isOutOfDate: // revoked, or an expired invitation
		f.Cause = refused.Err
	case time.Now().Before(outOfDate.Cert.NotBefore):
		validFrom := outOfDate.Cert.NotBefore.UTC().Format(time.RFC3339)
		f.Cause = fmt.Errorf("its certificate is valid from %s, which is later than this machine's clock", validFrom)
		f.Remedy = "correct the clock of this machine, or of the one that issued the certificate"
	default:
		f.Cause = fmt.Errorf("its certificate expired on %s", outOfDate.Cert.NotAfter.UTC().Format(time.DateOnly))
	}
	f.Text = "this cluster refuses its watchers: " + f.Cause.Error()

	t.mu.Lock()
	defer t.mu.Unlock()
	t.refusedCerts[cluster] = datedFinding{at: time.Now(), finding: f}
}

// recordHandshake records why the handshake of a dial has failed. Any other result replaces that cause. cluster is "" for a seed,
// whose errors the pool reports.
func (t *Transport) recordHandshake(cluster string, err error) {
	if cluster == "" || cluster == t.id.Cluster {
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	remedy := trust.HandshakeRemedy(err)
	if remedy == "" {
		delete(t.failedHandshakes, cluster)
		return
	}

	f := finding.New(finding.HandshakeFailed, "the TLS handshake with its watchers fails (%w)", err)
	f.Subject.Cluster = cluster
	f.Remedy = remedy
	t.failedHandshakes[cluster] = datedFinding{at: time.Now(), finding: f}
}

// handshakeFindings returns the clusters whose last dial has failed in the handshake, in no order. It forgets those that have not
// been dialed for refusedCertTTL.
func (t *Transport) handshakeFindings() (all []finding.Finding) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.failedHandshakes, func(_ string, failed datedFinding) bool { return time.Since(failed.at) >= refusedCertTTL })

	for _, failed := range t.failedHandshakes {
		all = append(all, failed.finding)
	}
	return all
}

// forgetRefusedCert drops the refusal of a cluster whose watcher has just passed a handshake.
func (t *Transport) forgetRefusedCert(secured *tls.Conn) {
	id, err := trust.PeerID(secured.ConnectionState())
	if err != nil || id.Role != trust.Watcher {
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.refusedCerts, id.Cluster)
}

// unreachableFindings returns the remote clusters to which no packet connection is open, and a dial has failed.
func (t *Transport) unreachableFindings() (all []finding.Finding) {
	t.mu.Lock()
	links := maps.Clone(t.links) // one for each peer
	t.mu.Unlock()

	// The names are sorted, so that a cluster's error comes from the same watcher each time.
	isConnected := map[string]bool{}
	dialErrs := map[string]error{}
	for _, name := range slices.Sorted(maps.Keys(links)) {
		l, cluster := links[name], gossip.ClusterOf(name)
		l.mu.Lock()
		isConnected[cluster] = isConnected[cluster] || len(l.conns) > 0
		dialErrs[cluster] = cmp.Or(dialErrs[cluster], l.dialErr)
		l.mu.Unlock()
	}

	for cluster, err := range dialErrs {
		if err == nil || isConnected[cluster] || cluster == t.id.Cluster {
			continue
		}
		f := finding.New(finding.ClusterUnreachable, "this cluster cannot connect to its watchers (%w)", err)
		f.Subject.Cluster = cluster
		f.Remedy = "allow TCP connections to one of its addresses, and check its load balancer. " +
			"If the addresses are wrong, correct gossip.advertise in " + cluster
		all = append(all, f)
	}
	return all
}
