package main

import (
	"fmt"
	"log/slog"
	"strings"

	"github.com/spf13/cobra"

	"github.com/isthmus-dns/isthmus/internal/cli/kubecmd"
)

func newForwardDNS() *cobra.Command {
	var o kubecmd.ForwarderOptions
	cmd := &cobra.Command{
		Use:   "forward-dns",
		Short: "Keep the cluster DNS forwarding the zone to the agents",
		Long: `Keep the cluster DNS forwarding the zone to the agents. It makes the same edits as
"isthmus connect", tests each Corefile in a trial Pod first, and restores the block when a
platform upgrade removes it. The chart runs it with dnsForwarding.enabled.`,
		Example: `  isthmus forward-dns --zone global`,
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			for _, zone := range o.Zones {
				if zone == "" || strings.ContainsAny(zone, " \t\r\n{}#\"") {
					return usage(fmt.Errorf("--zone %.80q: want a domain, such as global", zone))
				}
			}
			o.Logger = setUpLogging(slog.LevelInfo)
			return kubecmd.ForwardDNS(cmd.Context(), o)
		},
	}
	cmd.Flags().StringSliceVar(&o.Zones, "zone", []string{"global"}, "zones that the agents serve")
	cmd.Flags().BoolVar(&o.Remove, "remove", false, "remove the forwarding instead, before uninstalling")
	cmd.Flags().StringVar(&o.Namespace, "namespace", "isthmus", "namespace of the Service isthmus-dns")
	cmd.Flags().StringVar(&o.Kubeconfig, "kubeconfig", "", "kubeconfig file; default: the Pod's service account")
	cmd.Flags().StringVar(&o.HTTP, "http", "127.0.0.1:8080", "listen address for probes")
	return cmd
}
