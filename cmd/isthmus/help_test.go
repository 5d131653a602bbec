package main

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"
)

var write = flag.Bool("write", false, "regenerate docs/cli.md")

// allCommands returns cmd and its descendants, depth first.
func allCommands(cmd *cobra.Command) []*cobra.Command {
	all := []*cobra.Command{cmd}
	for _, child := range cmd.Commands() {
		all = append(all, allCommands(child)...)
	}
	return all
}

// collect returns the values that visit passes to its callback.
func collect[T any](visit func(func(T))) (all []T) {
	visit(func(v T) { all = append(all, v) })
	return all
}

func TestHelpIsComplete(t *testing.T) {
	for _, cmd := range allCommands(newRoot()) {
		t.Run(cmd.CommandPath(), func(t *testing.T) {
			require.NotEmpty(t, cmd.Short)
			require.Contains(t, cmd.Example, cmd.CommandPath(), "example")
			require.True(t, cmd.HasFlags() || !cmd.DisableFlagParsing, "register the flags with newCoreDNSFlags")
			if cmd.Hidden {
				require.Nil(t, cmd.Flags().Lookup("context"), "test/clusters finds the commands with --context in docs/cli.md")
			}
			for _, f := range collect(cmd.Flags().VisitAll) {
				require.NotEmpty(t, f.Usage, "--%s", f.Name)
				require.NotContains(t, f.Usage, "`", "--%s: the help would print the quoted text as the flag's type", f.Name)
			}
		})
	}
}

func TestHelpExamplesParse(t *testing.T) {
	for _, cmd := range allCommands(newRoot()) {
		for line := range strings.Lines(strings.ReplaceAll(cmd.Example, "\\\n", "")) {
			if end := strings.IndexAny(line, "|&>#"); end >= 0 {
				line = line[:end]
			}
			example, args, err := newRoot().Find(strings.Fields(line)[1:])
			require.NoError(t, err, line)
			require.NoError(t, example.Flags().Parse(args), line)
			require.NoError(t, example.ValidateArgs(example.Flags().Args()), line)
		}
	}
}

func TestHelpGroupsCommands(t *testing.T) {
	code, stdout, _ := run(t, t.TempDir(), "--help")
	require.Zero(t, code)

	introduction, _, _ := strings.Cut(stdout, "Usage:")
	require.Contains(t, introduction, "fail over")
	require.Regexp(t, `\nTry and install:\n  demo `, stdout)
	require.Regexp(t, `\nRun a server:\n  watch .*\n(  .*\n)+\nFlags:`, stdout, "the servers come last")
	require.NotContains(t, stdout, "Commands:", "each command needs a group")
}

const referenceHeader = `# CLI reference

<!-- Generated from the help texts in cmd/isthmus by "make generate". Do not edit. -->

The exit code is 0 on success, 1 if the command failed or found a problem, and 2 if the command line or a configuration is invalid.

| task | command | description |
|---|---|---|
`

// flagReference lists the flags of cmd. It only names those that are the same in common.
func flagReference(cmd, common *cobra.Command) (text string) {
	var own cobra.Command
	var shared []string
	for _, f := range collect(cmd.Flags().VisitAll) {
		if same := common.Flags().Lookup(f.Name); same != nil && same.Usage == f.Usage {
			shared = append(shared, "--"+f.Name)
		} else {
			own.Flags().AddFlag(f)
		}
	}

	if own.HasFlags() {
		text += "\nFlags:\n" + own.Flags().FlagUsagesWrapped(120)
	}
	if len(shared) > 0 {
		text += "\nCommon flags: " + strings.Join(shared, ", ") + "\n"
	}
	return text
}

func TestCLIReference(t *testing.T) {
	t.Setenv("ISTHMUS_ADDR", "")
	common := &cobra.Command{}
	watcherFlags(common)
	outputFlag(common)

	var index, sections strings.Builder
	fmt.Fprintf(&sections, "\n## Common flags\n\nEach command below names those that it takes.\n\n```text\n%s```\n",
		common.Flags().FlagUsagesWrapped(120))
	group := ""
	for _, cmd := range allCommands(newRoot()) {
		if cmd.Hidden {
			continue
		}
		if f := cmd.Flags().Lookup("pki"); f != nil {
			f.DefValue = "~/.config/isthmus" // depends on the user and the operating system
		}

		task := "" // only in the first row of a group
		if cmd.GroupID != "" && cmd.GroupID != group {
			group = cmd.GroupID
			task = group
		}
		path := cmd.CommandPath()
		if cmd.HasParent() {
			fmt.Fprintf(&index, "| %s | [`%s`](#%s) | %s |\n", task, path, strings.ReplaceAll(path, " ", "-"), cmd.Short)
		}

		description := strings.ReplaceAll(cmp.Or(cmd.Long, cmd.Short+"."), "*", `\*`)
		fmt.Fprintf(&sections, "\n## %s\n\n%s\n\n```text\nUsage: %s\n\nExamples:\n%s\n%s```\n",
			path, description, cmd.UseLine(), cmd.Example, flagReference(cmd, common))
	}

	const file = "../../docs/cli.md"
	want := referenceHeader + index.String() + sections.String()
	if *write {
		require.NoError(t, os.WriteFile(file, []byte(want), 0o644))
	}
	got, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, want, string(got), "docs/cli.md is stale: run make generate")
}
