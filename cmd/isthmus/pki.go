package main

import (
	"fmt"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/isthmus-dns/isthmus/internal/cli/pki"
)

func newPKI() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "pki",
		Short: "Create a root CA and certificates for a clusterset",
		Long: `Create a root CA and certificates for a clusterset, if you use neither SPIRE nor
cert-manager. The CA's key can impersonate any cluster: keep it out of the clusters,
and out of any repository, Helm chart or Docker build context. The default directory is
that of "isthmus connect", or ./pki if that has a CA.`,
		Example: `  isthmus pki init --clusterset prod
  isthmus pki issue --cluster west`,
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(newPKIInit(), newPKIIssue(), newPKISecrets())
	return cmd
}

func newPKIInit() *cobra.Command {
	var dir, clusterset string
	var force bool
	cmd := &cobra.Command{
		Use:     "init",
		Short:   "Create the root CA: ca.crt and ca.key",
		Example: `  isthmus pki init --clusterset prod`,
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			f := pki.Dir(dir)
			isSharedDefault := !cmd.Flags().Changed("dir") && f != localPKI // it may have the CA of any clusterset of this user
			if _, err := os.Stat(f.CA()); err == nil && force && isSharedDefault {
				return usage(fmt.Errorf("--force would replace the CA in %s: name that directory with --dir, or another one", dir))
			}

			if err := f.Init(clusterset, force); err != nil {
				return usage(err)
			}
			_, err := fmt.Fprintf(cmd.OutOrStdout(), "%s\n%s\n", f.CA(), f.CAKey())
			return err
		},
	}
	pkiDirFlag(cmd, &dir)
	requiredFlag(cmd, &clusterset, "clusterset", "name of the clusterset, as in watcher.yaml")
	cmd.Flags().BoolVar(&force, "force", false, "replace an existing CA; the new one does not accept the old one's certificates")
	return cmd
}

func newPKIIssue() *cobra.Command {
	var dir, cluster string
	var days int
	cmd := &cobra.Command{
		Use:   "issue",
		Short: "Issue or renew a cluster's certificates",
		Long: `Issue or renew a cluster's certificates: CLUSTER-watcher, CLUSTER-agent and CLUSTER-tunnel,
each as .crt and .key.`,
		Example: `  isthmus pki issue --cluster west --days 90`,
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			// RFC 5280 dates end in 9999; more than a century is a typo.
			if days < 1 || days > 36_500 {
				return usage(fmt.Errorf("--days %d: want 1 to 36500", days))
			}
			files, err := pki.Dir(dir).Issue(cluster, time.Duration(days)*24*time.Hour)
			for _, file := range files {
				_, _ = fmt.Fprintln(cmd.OutOrStdout(), file)
			}
			return usage(err)
		},
	}
	pkiDirFlag(cmd, &dir)
	requiredFlag(cmd, &cluster, "cluster", "name of the cluster, as in watcher.yaml")
	cmd.Flags().IntVar(&days, "days", pki.DefaultDays, "validity of the certificates, in days")
	return cmd
}

func newPKISecrets() *cobra.Command {
	var dir, cluster, namespace string
	cmd := &cobra.Command{
		Use:     "secrets",
		Short:   "Print a cluster's certificates as Kubernetes Secrets",
		Example: `  isthmus pki secrets --cluster west | kubectl --context west apply -f -`,
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			text, err := pki.Dir(dir).Secrets(cluster, namespace)
			if err != nil {
				return usage(err)
			}
			_, err = cmd.OutOrStdout().Write(text)
			return err
		},
	}
	pkiDirFlag(cmd, &dir)
	requiredFlag(cmd, &cluster, "cluster", "name of the cluster")
	cmd.Flags().StringVar(&namespace, "namespace", "isthmus", "namespace of the Secrets")
	return cmd
}

// localPKI is used if it has a CA. Stored data: users have CAs there that `isthmus pki init` has created without --dir.
const localPKI pki.Dir = "pki"

func pkiDirFlag(cmd *cobra.Command, dir *string) {
	byDefault := defaultPKI()
	if _, err := os.Stat(localPKI.CA()); err == nil {
		byDefault = string(localPKI)
	}
	cmd.Flags().StringVar(dir, "dir", byDefault, "directory of the root CA and the certificates")
}

// requiredFlag adds a flag that must be given. cobra has such a check, but its error has no
// type, so the exit code could not be that of a usage error.
func requiredFlag(cmd *cobra.Command, to *string, name, text string) {
	cmd.Flags().StringVar(to, name, "", text+" (required)")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if *to == "" {
			return usage(fmt.Errorf("%s: --%s is missing: %s", cmd.CommandPath(), name, text))
		}
		return nil
	}
}
