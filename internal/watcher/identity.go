package watcher

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/config"
)

// initIdentity loads the watcher's certificate and derives its member name.
func (w *Watcher) initIdentity() error {
	err := errors.Join(validatePublishable(w.config)...)
	if err != nil {
		return err
	}

	if w.identity, err = loadIdentity(w.config); err != nil {
		return err
	}
	w.identity.Ledger().Configure(w.config.Revocations())
	w.metrics.MustRegister(w.identity.Gauges()...)

	w.member, err = memberName(w.options.Watcher, w.config.Cluster)
	return err
}

// loadIdentity loads the watcher's certificate, which must name the cluster.
func loadIdentity(c *config.Config) (*trust.Identity, error) {
	want := trust.ID{Clusterset: c.Clusterset, Cluster: c.Cluster, Role: trust.Watcher}
	if c.Insecure {
		return trust.Insecure(want)
	}

	identity, err := trust.Load(trust.Files{Cert: c.TLS.Cert, Key: c.TLS.Key, CA: c.TLS.CA}, c.Clusterset)
	if err != nil {
		return nil, c.Problem("tls", "%v", err)
	}
	if identity.ID() != want {
		return nil, c.Problem("tls.cert", "%s names %s, but this is %s; use that cluster's watcher certificate",
			c.TLS.Cert, identity.ID(), want)
	}
	return identity, nil
}

// memberName returns "<watcher>.<cluster>". A host name often has several labels. Only the
// first one is used.
func memberName(watcher, cluster string) (string, error) {
	watcher = cmp.Or(watcher, os.Getenv("POD_NAME"))
	if watcher == "" {
		host, err := os.Hostname()
		if err != nil {
			return "", fmt.Errorf("host name: %w; set POD_NAME", err)
		}
		watcher = host
	}

	label, _, _ := strings.Cut(strings.ToLower(watcher), ".")
	if err := discovery.ValidLabel(label); err != nil {
		return "", fmt.Errorf("watcher name %q %w; set POD_NAME to a DNS label", label, err)
	}
	return label + "." + cluster, nil
}
