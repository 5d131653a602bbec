package main

import (
	"errors"
	"fmt"
	"io"
	"log"

	"github.com/spf13/cobra"

	"github.com/isthmus-dns/isthmus/internal/agent"
	"github.com/isthmus-dns/isthmus/internal/cli/kubecmd"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/internal/watcher"
)

func newCheck() *cobra.Command {
	var file, corefile, manifests, values string
	o := kubecmd.Options{Version: moduleVersion(), Downgrade: true}
	cmd := &cobra.Command{
		Use:   "check",
		Short: "Validate watcher.yaml, a Corefile, manifests or a cluster",
		Long: `Validate a watcher's configuration and the files that it refers to, a Corefile, or
Kubernetes manifests, without starting anything or opening a port. Each error is one
line, and the exit code is 1 if there is any. Warnings do not affect it: they are about
routing rules that will have no effect, a cache that defeats the weights, autopath, a zone
written as *.global, and a zone that its server block never receives.

A Corefile fails if "isthmus dns" would refuse it, with port 53 as the default. Not checked
are its addresses, access to the API server, and the file of "loadbalance weighted".
With both -c and --conf, it also warns if the agent has another cluster's certificate,
or no address on which that watcher listens.

For manifests, it reports what a watcher would log, which files it read or skipped,
which exports are encrypted, and which hosts are published or exceed a limit. With -c it
also reports services that have no gateway, and hosts that lack a zone or an address.

With --context, it runs the preflight checks of "isthmus connect" without changing the
cluster: its platform, DNS, admission rules, CRDs and node architectures. If Helm,
kustomize or Git manages the installation, give its complete chart values with --values
to check them too.`,
		Example: `  isthmus check -c watcher.yaml --conf Corefile
  isthmus check --manifests ./manifests
  isthmus check --manifests service.yaml
  isthmus check --context west --values values.yaml`,
	}
	flags := newCoreDNSFlags(cmd)
	flags.stringVar(&file, "config", "c", "", "watcher configuration to validate")
	flags.stringVar(&corefile, "conf", "", "", "Corefile to validate")
	flags.stringVar(&manifests, "manifests", "", "", "Kubernetes manifests to validate: a directory, a file, or - for standard input")
	flags.stringArrayVar(&o.Contexts, "context", "kubeconfig context of a cluster to check; repeat for each cluster")
	flags.stringVar(&o.Kubeconfig, "kubeconfig", "", "", "kubeconfig file; default: $KUBECONFIG, or ~/.kube/config")
	flags.stringVar(&values, "values", "f", "", "file with Helm chart values, for --context")
	flags.stringVar(&o.Image, "image", "", "", "Isthmus image, for --context")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if done, err := flags.parse(args); done {
			return err
		}
		if values != "" && len(o.Contexts) == 0 && file+corefile+manifests == "" {
			return usage(errors.New("check: -f takes chart values, and needs --context: for a watcher's configuration, use -c"))
		}
		if file == "" && corefile == "" && manifests == "" && len(o.Contexts) == 0 {
			return usage(errors.New("check: nothing to check: give -c, --conf, --manifests or --context"))
		}
		o.Out = cmd.OutOrStdout()
		problems := check(o.Out, file, corefile, manifests)
		if len(o.Contexts) == 0 {
			return problems
		}
		var err error
		if o.Values, err = readValues(values, ""); err != nil {
			return err
		}
		return errors.Join(problems, kubecmd.Check(cmd.Context(), o))
	}
	return cmd
}

// check validates each input that is given, and prints "ok" for the valid ones.
func check(out io.Writer, file, corefile, manifests string) error {
	var problems []error
	var configured agent.Watcher
	for _, c := range []struct {
		name  string
		check func() error
	}{
		{file, func() error {
			c, err := config.Load(file)
			if err != nil {
				return err
			}

			configured = agent.Watcher{
				Clusterset: c.Clusterset, Cluster: c.Cluster,
				Gossip: c.Gossip.Listen, Advertise: c.Gossip.Advertise, HTTP: c.HTTP,
			}
			if k := c.Source.Kubernetes; k != nil {
				configured.Zones = k.Zones
			}
			return watcher.Check(c, out)
		}},
		{corefile, func() error {
			log.SetOutput(io.Discard) // plugins log as if they were started
			for _, warning := range agent.Warnings(corefile, configured) {
				_, _ = fmt.Fprintln(out, warning)
			}
			return agent.CheckAnywhere(corefile, out)
		}},
		{manifests, func() error { return watcher.CheckManifests(manifests, out) }},
	} {
		if c.name == "" {
			continue
		}
		if err := c.check(); err != nil {
			problems = append(problems, err)
			continue
		}
		if _, err := fmt.Fprintln(out, c.name+": ok"); err != nil {
			return err
		}
	}
	return errors.Join(problems...)
}
