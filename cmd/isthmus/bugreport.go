package main

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/isthmus-dns/isthmus/internal/cli/kubecmd"
)

func newBugReport() *cobra.Command {
	var o kubecmd.BugReportOptions
	cmd := &cobra.Command{
		Use:   "bug-report",
		Short: "Collect a cluster's versions, objects, logs and profiles into an archive",
		Long: `Collect what a bug report needs from one cluster into a .tar.gz: versions, the reports of
watchers and tunnels, the objects of Isthmus, Events, logs, and goroutine and heap profiles.

It changes nothing and never reads a Secret. It drops the values of environment variables,
last-applied annotations, the passwords in URLs and the paths of requests. It works while
components are down, and lists what it could not get. The exit code is 0 whenever the
archive was written.`,
		Example: `  isthmus bug-report --context west
  isthmus bug-report --context east --output east.tar.gz`,
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if o.Context == "" {
				return usage(errors.New("bug-report: name the cluster with --context"))
			}
			o.Version = versions().String()
			o.Out = cmd.OutOrStdout()

			err := kubecmd.BugReport(cmd.Context(), o)
			if errors.Is(err, kubecmd.ErrContext) {
				return usage(err)
			}
			return err
		},
	}
	cmd.Flags().StringVar(&o.Context, "context", "", "kubeconfig context of the cluster")
	cmd.Flags().StringVar(&o.Kubeconfig, "kubeconfig", "", "kubeconfig file; default: $KUBECONFIG, or ~/.kube/config")
	cmd.Flags().StringVar(&o.File, "output", "", "file to write; default: isthmus-bug-report-CLUSTER-TIME.tar.gz")
	return cmd
}
