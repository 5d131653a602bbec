package main

import (
	"fmt"
	"os/exec"
	"runtime"
	"strings"

	"github.com/spf13/cobra"
)

func newUI() *cobra.Command {
	var printOnly bool
	cmd := &cobra.Command{
		Use:   "ui",
		Short: "Open a watcher's web UI in the browser",
		Long: `Open a watcher's read-only web UI in the browser. It shows a live map of the clusters with
the tunnel's traffic, each service's routing and clients, and what would happen if a cluster
failed. With --context, the port is forwarded until Ctrl-C.`,
		Example: `  isthmus ui --context west`,
		Args:    noArgs,
	}
	w := watcherFlags(cmd)
	cmd.Flags().BoolVar(&printOnly, "print", false, "print the URL without opening a browser")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return w.withAddress(cmd.Context(), func(address string) error {
			if !strings.Contains(address, "://") {
				address = "http://" + address
			}
			page := strings.TrimSuffix(address, "/") + "/ui/"
			_, _ = fmt.Fprintln(cmd.OutOrStdout(), page)
			if !printOnly {
				opener := "xdg-open"
				if runtime.GOOS == "darwin" {
					opener = "open"
				}
				_ = exec.Command(opener, page).Start() // without a desktop, the address is enough
			}
			if w.context != "" {
				<-cmd.Context().Done()
			}
			return nil
		})
	}
	return cmd
}
