package main

import (
	"errors"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/isthmus-dns/isthmus/internal/agent"
	"github.com/isthmus-dns/isthmus/internal/cli/demo"
)

func newDemo() *cobra.Command {
	o := demo.Options{Version: moduleVersion()}
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Run four simulated clusters on loopback, without Kubernetes",
		Example: `  isthmus demo
  isthmus demo --shift 10   # a second demo on other ports`,
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			o.Out = cmd.OutOrStdout()
			if o.Dir == "" {
				o.Dir = "isthmus-demo"
				if o.Shift > 0 {
					o.Dir += "-" + strconv.Itoa(o.Shift)
				}
			}
			err := demo.Run(cmd.Context(), o)
			if errors.Is(err, demo.ErrRunning) && !errors.As(err, new(*agent.CorefileError)) { // that includes a port that is in use
				return err
			}
			return usage(err)
		},
	}
	cmd.Flags().StringVar(&o.Dir, "dir", "", "directory for manifests, certificates and state, kept between runs; default: isthmus-demo, or isthmus-demo-SHIFT")
	cmd.Flags().IntVar(&o.Shift, "shift", 0, "offset for all ports and for the second octet of all addresses, to run several demos")
	return cmd
}
