package trust

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spiffe/go-spiffe/v2/bundle/x509bundle"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"
)

// Files are the PEM files of an identity. CA may contain several root CAs, for rotation.
type Files struct {
	Cert, Key, CA string
}

// maxFile bounds a PEM file: some hundred roots are still below it.
const maxFile = 1 << 20

// load reads the three files and checks them against each other. They may be one file.
func (f Files) load(clusterset string) (*material, error) {
	certs, err := readCertificates(f.Cert, "certificate")
	if err != nil {
		return nil, err
	}
	data, err := readFile(f.Key, "key")
	if err != nil {
		return nil, err
	}
	key, err := parseKey(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", f.Key, err)
	}
	roots, err := readCertificates(f.CA, "CA")
	if err != nil {
		return nil, err
	}
	svid, err := newSVID(certs, key)
	if err != nil {
		return nil, fmt.Errorf("%s with key %s: %s; reissue both, for example with `isthmus pki issue`", f.Cert, f.Key, strings.TrimPrefix(err.Error(), "x509svid: "))
	}
	td := svid.ID.TrustDomain()
	if clusterset != "" && td.Name() != clusterset {
		return nil, fmt.Errorf("%s: names clusterset %q, but the configuration says %q; use a certificate issued for it",
			f.Cert, td, clusterset)
	}
	bundle := x509bundle.New(td)
	for _, root := range roots {
		bundle.AddX509Authority(root)
	}
	// Peers check the dates: a wrong clock must not keep DNS from starting.
	if err := verifyUndated(svid.Certificates, bundle); err != nil {
		err = &RefusedError{Reason: ReasonWrongRoot, Peer: svid.ID.String(), Issuer: issuerOf(svid.Certificates), Trusted: rootsOf(bundle), Err: err}
		return nil, fmt.Errorf("%s: %w; reissue it from a trusted CA, or add its CA to %s", f.Cert, err, f.CA)
	}
	return &material{svid: svid, bundle: bundle, signers: newSigners(bundle), expiring: expiringCertificate(svid.Certificates, bundle)}, nil
}

// expiringCertificate returns the certificate whose expiry invalidates a chain. Successive CA certificates may share a
// key, so the latest expiry at which the chain still verifies counts.
func expiringCertificate(chain []*x509.Certificate, bundle *x509bundle.Bundle) *x509.Certificate {
	var ends *x509.Certificate
	for _, c := range slices.Concat(chain, bundle.X509Authorities()) {
		_, _, err := x509svid.Verify(chain, bundle, x509svid.WithTime(c.NotAfter))
		if err == nil && (ends == nil || c.NotAfter.After(ends.NotAfter)) {
			ends = c
		}
	}
	return cmp.Or(ends, chain[0])
}

func readCertificates(path, what string) ([]*x509.Certificate, error) {
	data, err := readFile(path, what)
	if err != nil {
		return nil, err
	}
	certs, err := parseCertificates(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return certs, nil
}

func readFile(path, what string) ([]byte, error) {
	if path == "" {
		return nil, fmt.Errorf("tls: no %s file is configured; set one, or set insecure: true for a test", what)
	}
	f, err := os.Open(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, fmt.Errorf("%s: %s file does not exist; create one with `isthmus pki`", path, what)
	case errors.Is(err, fs.ErrPermission):
		return nil, fmt.Errorf("%s: %s file is not readable by user %d; change its owner or mode", path, what, os.Getuid())
	case err != nil:
		return nil, fmt.Errorf("%s file: %w", what, err)
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxFile+1))
	if err != nil {
		return nil, fmt.Errorf("%s file %s: %w", what, path, err)
	}
	if len(data) > maxFile {
		return nil, fmt.Errorf("%s: %s file is larger than %d bytes", path, what, maxFile)
	}
	return data, nil
}

// fingerprint returns the size and modification time of each file. It follows symlinks, because a Secret volume is
// updated by swapping a directory symlink.
func (f Files) fingerprint() string {
	var b strings.Builder
	for _, path := range []string{f.Cert, f.Key, f.CA} {
		if info, err := os.Stat(path); err == nil {
			fmt.Fprintf(&b, "%d %s;", info.Size(), info.ModTime().Format(time.RFC3339Nano))
		} else {
			b.WriteString("-;")
		}
	}
	return b.String()
}
