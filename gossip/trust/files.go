package trust

import (
	"crypto"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/spiffe/go-spiffe/v2/bundle/x509bundle"
)

// This file reads a process's certificate, key and trusted CAs from disk. Its errors name the file and the remedy.

// Files are the PEM files of an identity. CA may contain several root CAs, for rotation.
type Files struct {
	Cert, Key, CA string
}

// maxFile bounds a PEM file, in bytes. Several hundred root CAs still fit.
const maxFile = 1 << 20

// load reads the three files and checks them against each other. Their paths may be equal. The certificate's SPIFFE
// trust domain must be clusterset, unless that is empty.
func (f Files) load(clusterset string) (*material, error) {
	certs, err := readCertificates(f.Cert, "certificate")
	if err != nil {
		return nil, err
	}
	key, err := readKey(f.Key)
	if err != nil {
		return nil, err
	}
	roots, err := readCertificates(f.CA, "CA")
	if err != nil {
		return nil, err
	}

	svid, err := newSVID(certs, key)
	if err != nil {
		problem := strings.TrimPrefix(err.Error(), "x509svid: ")
		return nil, fmt.Errorf("%s with key %s: %s; reissue both, for example with `isthmus pki issue`", f.Cert, f.Key, problem)
	}
	if err := checkKey(svid.Certificates[0], key); err != nil {
		return nil, fmt.Errorf("%s: %w", f.Key, err)
	}

	trustDomain := svid.ID.TrustDomain()
	if clusterset != "" && trustDomain.Name() != clusterset {
		return nil, fmt.Errorf("%s: names clusterset %q, but the configuration says %q; use a certificate issued for it",
			f.Cert, trustDomain, clusterset)
	}

	bundle := x509bundle.New(trustDomain)
	for _, root := range roots {
		bundle.AddX509Authority(root)
	}
	// Our own certificate must chain to one of our CAs. Leave its dates to the peers: a wrong clock must not keep DNS
	// from starting.
	if err := verifyUndated(svid.Certificates, bundle); err != nil {
		refused := &RefusedError{
			Reason: ReasonWrongRoot, Peer: svid.ID.String(), Issuer: issuerOf(svid.Certificates), Trusted: rootsOf(bundle), Err: err,
		}
		return nil, fmt.Errorf("%s: %w; reissue it from a trusted CA, or add its CA to %s", f.Cert, refused, f.CA)
	}

	return &material{
		svid:     svid,
		bundle:   bundle,
		signers:  newSignerCache(bundle),
		expiring: expiringCertificate(svid.Certificates, bundle),
	}, nil
}

func readKey(path string) (crypto.Signer, error) {
	data, err := readFile(path, "key")
	if err != nil {
		return nil, err
	}
	key, err := parseKey(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return key, nil
}

func readCertificates(path, kind string) ([]*x509.Certificate, error) {
	data, err := readFile(path, kind)
	if err != nil {
		return nil, err
	}
	certs, err := parseCertificates(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return certs, nil
}

// readFile reads a file of at most maxFile bytes. kind names the file in errors: "certificate", "key" or "CA".
func readFile(path, kind string) ([]byte, error) {
	if path == "" {
		return nil, fmt.Errorf("tls: no %s file is configured; set one, or set insecure: true for a test", kind)
	}

	f, err := os.Open(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, fmt.Errorf("%s: %s file does not exist; create one with `isthmus pki`", path, kind)
	case errors.Is(err, fs.ErrPermission):
		return nil, fmt.Errorf("%s: %s file is not readable by user %d; change its owner or mode", path, kind, os.Getuid())
	case err != nil:
		return nil, fmt.Errorf("%s file: %w", kind, err)
	}
	defer f.Close()

	data, err := io.ReadAll(io.LimitReader(f, maxFile+1))
	if err != nil {
		return nil, fmt.Errorf("%s file %s: %w", kind, path, err)
	}
	if len(data) > maxFile {
		return nil, fmt.Errorf("%s: %s file is larger than %d bytes", path, kind, maxFile)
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
