package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/cli/kubecmd"
	"github.com/isthmus-dns/isthmus/internal/cli/pki"
)

type revokeOptions struct {
	cluster, cert, serial    string
	pki, context, kubeconfig string
	watchers                 []string
}

func newRevoke() *cobra.Command {
	var o revokeOptions
	cmd := &cobra.Command{
		Use:   "revoke CLUSTER",
		Short: "Revoke a cluster's certificates in the whole clusterset",
		Long: `Revoke all certificates that were issued to a cluster so far, or a single one.
All clusters close its connections, refuse new ones, and drop the records that it has
signed. A revocation is permanent. Certificates that are issued afterwards work.

The revocation is signed with the CA's key in --pki, and handed to one watcher, which
gossips it. Choose a cluster that you still trust. With cert-manager or Vault as the CA,
list the certificates under "revoked" in watcher.yaml instead.`,
		Example: `  isthmus revoke partner --context east
  isthmus revoke west --cert pki/west-agent.crt --pki pki --watcher east.example.net`,
		Args: oneCluster,
		RunE: func(cmd *cobra.Command, args []string) error {
			o.cluster = args[0]
			if err := o.validate(); err != nil {
				return usage(fmt.Errorf("revoke: %w", err))
			}
			return o.run(cmd.Context(), cmd.OutOrStdout())
		},
	}
	f := cmd.Flags()
	pkiFlag(cmd, &o.pki)
	f.StringVar(&o.context, "context", "", "kubeconfig context of a trusted cluster, whose watcher gets the revocation")
	f.StringVar(&o.kubeconfig, "kubeconfig", "", "kubeconfig file for --context; default: $KUBECONFIG, or ~/.kube/config")
	f.StringSliceVar(&o.watchers, "watcher", nil, "host:port of a trusted watcher, instead of --context; several are tried in turn")
	f.StringVar(&o.cert, "cert", "", "revoke only the certificate in this PEM file")
	f.StringVar(&o.serial, "serial", "", "revoke only the certificate with this hexadecimal serial number")
	return cmd
}

// validate checks the command line, and finds the serial number.
func (o *revokeOptions) validate() (err error) {
	if err := discovery.ValidLabel(o.cluster); err != nil {
		return fmt.Errorf("cluster %q %w", o.cluster, err)
	}
	if _, err := os.Stat(pki.Dir(o.pki).CAKey()); err != nil {
		return fmt.Errorf("the CA's key is needed: %w; name its directory with --pki, or use `revoked` in watcher.yaml", err)
	}
	switch {
	case (o.context == "") == (len(o.watchers) == 0):
		return errors.New("give either --context or --watcher HOST:PORT, of a cluster that you trust")
	case o.cert != "" && o.serial != "":
		return errors.New("give either --cert or --serial")
	case o.cert != "":
		o.serial, err = pki.SerialOf(o.cert, o.cluster)
	case o.serial != "":
		given := o.serial
		if o.serial, err = trust.ParseSerial(given); err != nil {
			err = fmt.Errorf("--serial %q %w", given, err)
		}
	}
	return err
}

func (o *revokeOptions) run(ctx context.Context, out io.Writer) error {
	revocation := trust.Revocation{Cluster: o.cluster, Serial: o.serial}
	if o.serial == "" {
		revocation = pki.IssuedSoFar(o.cluster)
	}
	dir := pki.Dir(o.pki)
	record, identity, err := dir.Revoke(revocation)
	if err != nil {
		return usage(err)
	}
	send := func(watcher string) error {
		ctx, cancel := context.WithTimeout(ctx, retireTimeout)
		defer cancel()
		return replica.Revoke(ctx, identity, watcher, record)
	}
	if o.context != "" {
		err = kubecmd.ToGossip(ctx, o.kubeconfig, o.context, send)
	}
	for _, watcher := range o.watchers {
		failed := send(withGossipPort(watcher))
		if err = errors.Join(err, failed); failed == nil {
			err = nil
			break
		}
	}
	if err != nil {
		return fmt.Errorf("nothing was revoked: %w", err)
	}
	if _, err := os.Stat(dir.Cert(o.cluster, "watcher")); err != nil {
		fmt.Fprintf(out, "Warning: %s has no certificate of %s. Check the spelling of the name.\n", dir, o.cluster)
	}
	_, err = fmt.Fprintf(out,
		"Revoked: %s\nTo readmit %s, issue new certificates with `isthmus connect`, `isthmus invite` or `isthmus pki issue`.\n",
		revocation, o.cluster)
	return err
}
