package install

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/install/values"
	"github.com/isthmus-dns/isthmus/internal/pki"
)

// defaultClusterset is the name of a new clusterset.
const defaultClusterset = "prod"

// issueCertificates issues each cluster's certificates, and creates the root CA if there is none.
func (f *fleet) issueCertificates() error {
	if f.Invitation != nil {
		values.Clusterset.Set(f.clusters[0].values, f.Invitation.Clusterset)
		return nil
	}
	if _, err := os.Stat(f.PKI.CA()); errors.Is(err, fs.ErrNotExist) {
		fresh := func(c *cluster) bool { return len(c.caPEM) == 0 }
		if !slices.ContainsFunc(f.clusters, fresh) {
			// A cluster that joined by invitation can be upgraded without the CA.
			fmt.Fprintf(f.Out, "No root CA in %s: certificates are not renewed.\n", f.PKI)
			return nil
		}
		if i := slices.IndexFunc(f.clusters, func(c *cluster) bool { return !fresh(c) }); i >= 0 {
			return fmt.Errorf("%s is already connected, but its root CA is not in %s: set --pki to the directory that it was connected with", f.clusters[i].Name, f.PKI)
		}
		if err := f.PKI.Init(cmp.Or(f.Clusterset, defaultClusterset), false); err != nil {
			return err
		}
		fmt.Fprintf(f.Out, "Created a root CA in %s. Its key can impersonate any cluster: keep it safe.\n", f.PKI)
	}
	clusterset, err := f.PKI.Clusterset()
	if err != nil {
		return err
	}
	if cmp.Or(f.Clusterset, clusterset) != clusterset {
		return fmt.Errorf("the root CA in %s is for the clusterset %s: omit --clusterset, or set --pki to another directory", f.PKI, clusterset)
	}
	f.Clusterset = clusterset
	for _, c := range f.clusters {
		if err := c.checkCA(f.PKI); err != nil {
			return err
		}
		if _, err := f.PKI.Issue(c.Name, pki.DefaultDays*24*time.Hour); err != nil {
			return err
		}
		if c.secrets, err = f.PKI.Secrets(c.Name, namespace); err != nil {
			return err
		}
		values.Clusterset.Set(c.values, clusterset)
	}
	return nil
}

// checkCA returns an error if the cluster does not trust the root CA in dir.
func (c *cluster) checkCA(pkiDir pki.Dir) error {
	root, err := os.ReadFile(pkiDir.CA())
	if err != nil {
		return err
	}
	if len(c.caPEM) > 0 && !bytes.Contains(c.caPEM, bytes.TrimSpace(root)) {
		return fmt.Errorf("%s does not trust the root CA in %s: set --pki to the directory that it was connected with", c.Name, pkiDir)
	}
	return nil
}

// certExpired reports whether a PEM certificate has expired.
func certExpired(text []byte) bool {
	block, _ := pem.Decode(text)
	if block == nil {
		return false
	}
	certificate, err := x509.ParseCertificate(block.Bytes)
	return err == nil && time.Now().After(certificate.NotAfter)
}

func watcherFiles(pkiDir pki.Dir, name string) trust.Files {
	return trust.Files{Cert: pkiDir.Cert(name, trust.Watcher), Key: pkiDir.Key(name, trust.Watcher), CA: pkiDir.CA()}
}
