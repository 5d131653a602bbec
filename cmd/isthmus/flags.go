package main

import (
	"errors"
	"flag"
	"fmt"
	"io"

	"github.com/spf13/cobra"
)

// coreDNSFlags are flags that take one dash or two, as those of CoreDNS do. cobra would read -conf as four short flags, so
// package flag parses them. They are also registered with cobra, for the help text.
type coreDNSFlags struct {
	cmd *cobra.Command
	set *flag.FlagSet
}

func newCoreDNSFlags(cmd *cobra.Command) coreDNSFlags {
	cmd.DisableFlagParsing = true
	set := flag.NewFlagSet(cmd.Name(), flag.ContinueOnError)
	set.SetOutput(io.Discard)
	return coreDNSFlags{cmd, set}
}

func (f coreDNSFlags) stringVar(to *string, name, shorthand, value, description string) {
	f.cmd.Flags().StringVarP(to, name, shorthand, value, description)
	f.set.StringVar(to, name, value, description)
	if shorthand != "" {
		f.set.StringVar(to, shorthand, value, description)
	}
}

func (f coreDNSFlags) stringArrayVar(to *[]string, name, description string) {
	f.cmd.Flags().StringArrayVar(to, name, nil, description)
	f.set.Var(f.cmd.Flags().Lookup(name).Value, name, description)
}

func (f coreDNSFlags) boolVar(to *bool, name, description string) {
	f.cmd.Flags().BoolVar(to, name, false, description)
	f.set.BoolVar(to, name, false, description)
}

func (f coreDNSFlags) logLevelVar(to *logLevel) {
	f.cmd.Flags().Var(to, "log-level", logLevelUsage)
	f.set.Var(to, "log-level", logLevelUsage)
}

// parse parses args. done reports that the command is finished: it has failed, or printed its help.
func (f coreDNSFlags) parse(args []string) (done bool, err error) {
	switch err := f.set.Parse(args); {
	case errors.Is(err, flag.ErrHelp):
		return true, f.cmd.Help()
	case err != nil:
		return true, usage(fmt.Errorf("%s: %w; see `isthmus %[1]s -h`", f.cmd.Name(), err))
	case f.set.NArg() > 0:
		return true, usage(fmt.Errorf("%s: unexpected argument %q; see `isthmus %[1]s -h`", f.cmd.Name(), f.set.Arg(0)))
	}
	return false, nil
}
