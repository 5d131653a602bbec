package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/cli/kubecmd"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/pkg/textfile"
)

func clusterFlags(cmd *cobra.Command, o *kubecmd.Options) {
	cmd.Flags().StringVar(&o.Kubeconfig, "kubeconfig", "", "kubeconfig file; default: $KUBECONFIG, or ~/.kube/config")
	cmd.Flags().StringArrayVar(&o.Contexts, "context", nil, "kubeconfig context of a cluster, or NAME=CONTEXT to choose its name; repeat for each cluster")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		o.Out = cmd.OutOrStdout()
		if len(o.Contexts) == 0 {
			return usage(fmt.Errorf("%s: --context is missing: `kubectl config get-contexts` lists them", cmd.CommandPath()))
		}
		return nil
	}
}

func pkiFlag(cmd *cobra.Command, to *string) {
	cmd.Flags().StringVar(to, "pki", defaultPKI(), "directory of the root CA and the certificates")
}

// defaultPKI is never a new directory in the current one, which may be a clone, a chart or an image's build context.
func defaultPKI() string {
	if config, err := os.UserConfigDir(); err == nil {
		return filepath.Join(config, "isthmus")
	}
	const earlier = "isthmus-pki" // Stored data: without $HOME, 335541a has put the CA here.
	if _, err := os.Stat(earlier); err == nil {
		return earlier
	}
	home := "/" // as in a container whose user has no name
	if u, err := user.Current(); err == nil && filepath.IsAbs(u.HomeDir) {
		home = u.HomeDir
	}
	return filepath.Join(home, ".config", "isthmus")
}

// released is the image repository of a release, without a tag. deploy/release sets it with -ldflags.
var released string

var errDryRunDir = errors.New("--dry-run needs a directory for the manifests: use --dry-run DIR")

func newConnect() *cobra.Command {
	o := kubecmd.Options{Version: moduleVersion()}
	if released != "" {
		o.Released = released + ":" + moduleVersion()
	}
	var invitation, values, expose, dryRun string
	var noTunnel bool
	cmd := &cobra.Command{
		Use:   "connect",
		Short: "Install Isthmus in clusters and verify their connectivity",
		Long: `Install Isthmus in clusters and verify that they reach each other. It needs cluster-admin
permissions. Run it again to upgrade, to repair, to add clusters or to renew certificates.`,
		Example: `  isthmus connect --context west --context east --image registry.example.com/isthmus:v0.1.0
  isthmus connect --context west --context east --no-tunnel
  isthmus connect --context west --context east --dry-run ~/manifests`,
		Args: func(cmd *cobra.Command, args []string) error {
			// In kubectl and Helm --dry-run takes no argument, so here it often swallows the next flag.
			if strings.HasPrefix(dryRun, "-") || dryRun == "" && cmd.Flags().Changed("dry-run") {
				return usage(errDryRunDir)
			}
			return noArgs(cmd, args)
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			var err error
			if o.Values, err = readValues(values, expose); err != nil {
				return err
			}
			if o.DNS != "" && o.DNS != "forward" && o.DNS != "pods" {
				return usage(fmt.Errorf("--dns: unknown value %.80q: use forward or pods", o.DNS))
			}
			if cmd.Flags().Changed("no-tunnel") {
				o.NoTunnel = &noTunnel
			}
			if invitation != "" {
				if o.Invitation, err = kubecmd.ReadInvitation(invitation); err != nil {
					return usage(err)
				}
			}
			if dryRun != "" {
				return kubecmd.DryRun(cmd.Context(), o, dryRun)
			}
			return kubecmd.Connect(cmd.Context(), o)
		},
	}
	clusterFlags(cmd, &o)
	cmd.SetFlagErrorFunc(func(_ *cobra.Command, err error) error {
		var missing interface{ GetSpecifiedName() string }
		if errors.As(err, &missing) && missing.GetSpecifiedName() == "dry-run" {
			err = errDryRunDir
		}
		return usage(err)
	})
	pkiFlag(cmd, (*string)(&o.PKI))
	cmd.Flags().StringVar(&o.Clusterset, "clusterset", "", "name of the clusterset; default: that of the CA in --pki, or prod")
	cmd.Flags().StringVar(&o.Zone, "zone", "", "DNS zone of the clusterset, such as global.example.com; default: that of the connected clusters, or global")
	cmd.Flags().StringVar(&o.Image, "image", "", "Isthmus image that the clusters can pull; default: "+cmp.Or(o.Released, "the matching image in release binaries, none in this build"))
	cmd.Flags().StringVar(&expose, "expose", "", "how to expose exported Services without a gateway: tunnel, none, nodePort or loadBalancer; default: tunnel for new clusters, unchanged for others")
	cmd.Flags().BoolVar(&noTunnel, "no-tunnel", false,
		"install only DNS and gateways: traffic is plaintext, and client rules are not enforced; later runs keep that until --no-tunnel=false")
	cmd.Flags().StringVarP(&values, "values", "f", "", "file with Helm chart values (see deploy/values.yaml)")
	cmd.Flags().StringVar(&invitation, "invitation", "", "file from \"isthmus invite\", to join a clusterset that another team administers")
	cmd.Flags().BoolVar(&o.Internal, "internal", false, "give new load balancers a private address, for clusters in joined networks")
	cmd.Flags().StringVar(&o.DNS, "dns", "", "how Pods resolve the zone: forward (through the cluster DNS) or pods (by their dnsConfig); default: as before, or detected")
	cmd.Flags().StringSliceVar(&o.Private, "private", nil, "clusters that accept no connections, and are reached through relays; default: detected for new clusters")
	cmd.Flags().StringSliceVar(&o.Relays, "relay", nil, "clusters that relay for private ones, on port 443; default: the existing relays, or the first two that accept connections")
	cmd.Flags().StringArrayVar(&o.Proxies, "proxy", nil, "CLUSTER=URL of the HTTP proxy that a private cluster must use; a password in the URL is stored in a Secret")
	cmd.Flags().BoolVar(&o.Downgrade, "downgrade", false, "allow installing an older version than a cluster runs")
	cmd.Flags().StringVar(&dryRun, "dry-run", "", "write the manifests to this directory instead of applying them, for kubectl apply -k or Argo CD")
	return cmd
}

// readValues reads the file of --values, which may be "".
func readValues(file, expose string) (map[string]any, error) {
	var text []byte
	if file != "" {
		var err error
		if text, err = textfile.ReadFile(file, config.MaxFileSize); err != nil {
			return nil, usage(fmt.Errorf("--values: %w: name a file of chart values", err))
		}
	}
	values, err := kubecmd.ParseValues(file, text, expose)
	return values, usage(err)
}

func newTest() *cobra.Command {
	var o kubecmd.Options
	cmd := &cobra.Command{
		Use:     "test",
		Short:   "Test connectivity between clusters, and report the step that fails",
		Example: `  isthmus test --context west --context east`,
		Args:    noArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return kubecmd.Test(cmd.Context(), o) },
	}
	clusterFlags(cmd, &o)
	return cmd
}

func newDisconnect() *cobra.Command {
	o := kubecmd.Options{Version: moduleVersion()}
	cmd := &cobra.Command{
		Use:   "disconnect",
		Short: "Uninstall Isthmus from clusters and withdraw their services",
		Long: `Uninstall Isthmus from clusters and withdraw their services.

It refuses while a Service is routed, if a private cluster would lose its last relay, or
if a name server would release its address.

If Helm, kustomize, Argo CD or Flux has installed it in one of the clusters, nothing is
changed. The command prints the steps for that tool, and exits with 1.`,
		Example: `  isthmus disconnect --context east`,
		Args:    noArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return kubecmd.Disconnect(cmd.Context(), o) },
	}
	clusterFlags(cmd, &o)
	pkiFlag(cmd, (*string)(&o.PKI))
	cmd.Flags().BoolVar(&o.DryRun, "dry-run", false,
		"only print the warnings about private clusters and delegated zones, and the steps for another tool")
	return cmd
}

func newInvite() *cobra.Command {
	var valid time.Duration
	var namespaces []string
	var private, allowsAllExports bool
	o := kubecmd.Options{Version: moduleVersion()}
	cmd := &cobra.Command{
		Use:   "invite CLUSTER",
		Short: "Print an invitation for a cluster that another team administers",
		Long: `Print an invitation for a cluster that another team administers. It contains that
cluster's certificates and private keys, so send it over a confidential channel.

Your clusters import that cluster's services only from the namespaces in
--namespaces, and none of its aliases. This adds an import rule to each cluster that
connect has recorded in --pki, and to those that you connect later. If one can't be
updated, the invitation is still printed and the exit code is 1.

That cluster can use each of your exports that has no isthmus.dev/clients, unless the
tunnel enforces security.defaultClients: none in all your clusters. If it does not,
accept that with --allow-all-exports.`,
		Example: `  isthmus invite partner --namespaces shop,billing --allow-all-exports >~/partner.yaml
  isthmus connect --context partner --invitation ~/partner.yaml   # run by the partner`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 1 {
				return usage(errors.New("invite: want the name of one cluster"))
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := validNamespaces(namespaces); err != nil {
				return usage(err)
			}
			o.Out = cmd.ErrOrStderr()
			if !allowsAllExports { // before Invite replaces any certificates of that name
				if err := kubecmd.CheckClosed(cmd.Context(), o, args[0]); err != nil {
					return usage(err)
				}
			}

			text, err := kubecmd.Invite(o.PKI, args[0], valid, private)
			if err != nil {
				return usage(err)
			}
			restricted := kubecmd.Restrict(cmd.Context(), o, args[0], namespaces)
			_, err = cmd.OutOrStdout().Write(text)
			return errors.Join(restricted, err)
		},
	}
	pkiFlag(cmd, (*string)(&o.PKI))
	cmd.Flags().DurationVar(&valid, "valid", 24*time.Hour, "how long the invitation can be used")
	cmd.Flags().BoolVar(&private, "private", false, "that cluster accepts no connections, and uses your relays; default: detected when it connects")
	cmd.Flags().StringSliceVar(&namespaces, "namespaces", nil,
		"the only namespaces in which that cluster may export, or '*' for all (required)")
	cmd.Flags().BoolVar(&allowsAllExports, "allow-all-exports", false,
		"accept that the cluster can use all exports without isthmus.dev/clients")
	cmd.Flags().StringVar(&o.Kubeconfig, "kubeconfig", "", "kubeconfig file; default: $KUBECONFIG, or ~/.kube/config")
	return cmd
}

// validNamespaces checks the value of --namespaces. It has no default: a partner's Service with the name of one of ours would get a share
// of its traffic.
func validNamespaces(names []string) error {
	if len(names) == 0 {
		return errors.New("--namespaces is missing: give those in which that cluster may export, such as shop,billing, or '*' for all")
	}
	for _, name := range names {
		if err := discovery.ValidLabel(name); err != nil && (name != "*" || len(names) > 1) {
			return fmt.Errorf("--namespaces: %q %w: give names such as shop,billing, or '*' alone for all", name, err)
		}
	}
	return nil
}

// newHello returns the server and client of the connectivity test. The connect of other versions also runs it
// in Pods, so its flags and output must stay compatible.
func newHello() *cobra.Command {
	var name string
	cmd := &cobra.Command{
		Use: "hello [HOST]", Hidden: true, Args: cobra.MaximumNArgs(1),
		Short:   "Run the server of the connectivity test, or with HOST its client",
		Example: `  isthmus hello --name west`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return kubecmd.Serve(cmd.Context(), name)
			}
			return printResult(cmd.OutOrStdout(), "json", kubecmd.Call(cmd.Context(), args[0]), nil)
		},
	}
	cmd.Flags().StringVar(&name, "name", "", "cluster name that the server responds with")
	return cmd
}
