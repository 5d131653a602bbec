package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/isthmus-dns/isthmus/internal/agent"
)

func newDNS() *cobra.Command {
	o := agent.Options{Version: moduleVersion()}
	var listPlugins, showVersion bool
	var logFormat string
	cmd := &cobra.Command{
		Use:   "dns",
		Short: "Run an agent: CoreDNS with the isthmus plugin",
		Long: `Run an agent: CoreDNS with the isthmus plugin. As in CoreDNS, flags take one dash or two.
SIGUSR1 reloads the Corefile, SIGHUP is ignored, and SIGTERM and SIGINT stop it gracefully.`,
		Example: `  isthmus dns --conf Corefile --dns.port 1053`,
	}
	flags := newCoreDNSFlags(cmd)
	addAgentFlags(flags, &o)
	flags.boolVar(&listPlugins, "plugins", "list the compiled-in plugins and exit")
	flags.boolVar(&showVersion, "version", "print the version and exit")
	flags.stringVar(&logFormat, "log-format", "", "text", "log format: text or json")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if done, err := flags.parse(args); done {
			return err
		}
		switch {
		case logFormat != "text" && logFormat != "json":
			return usage(fmt.Errorf("dns: --log-format %q: want text or json", logFormat))
		case listPlugins:
			_, err := fmt.Fprint(cmd.OutOrStdout(), agent.Plugins())
			return err
		case showVersion:
			_, err := fmt.Fprintln(cmd.OutOrStdout(), versions())
			return err
		}
		o.JSON = logFormat == "json"
		return runDNS(cmd.Context(), o)
	}
	return cmd
}

func addAgentFlags(flags coreDNSFlags, o *agent.Options) {
	flags.stringVar(&o.File, "conf", "", "Corefile", "Corefile to load, or stdin")
	flags.stringVar(&o.Port, "dns.port", "p", "", "port for server blocks that do not set one")
	flags.stringVar(&o.PidFile, "pidfile", "", "", "file to write the process ID to")
	flags.boolVar(&o.Quiet, "quiet", "suppress the startup output")
}

// runDNS serves until ctx ends. If the Corefile can't be served, it returns a usage error.
func runDNS(ctx context.Context, o agent.Options) error {
	reload := make(chan os.Signal, 1)
	signal.Notify(reload, syscall.SIGUSR1)
	defer signal.Stop(reload)
	// As in CoreDNS, SIGHUP is ignored. signal.Ignore would also hide it from a watcher in this process.
	ignored := make(chan os.Signal, 1)
	signal.Notify(ignored, syscall.SIGHUP)
	defer signal.Stop(ignored)
	o.Reload = reload

	becomeServer()
	o.Output = stdoutLog
	err := agent.Run(ctx, o)
	if _, ok := errors.AsType[*agent.CorefileError](err); ok {
		return usage(err)
	}
	return err
}
