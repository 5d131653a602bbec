package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/cli/pki"
)

func TestInviteRefusesBadNamespaces(t *testing.T) {
	for _, value := range []string{"", "shop,", "Shop", "shop-*", "shop,*", "shop billing"} {
		root := newRoot()
		root.SetArgs([]string{"invite", "partner", "--pki", t.TempDir(), "--namespaces", value})
		require.ErrorContains(t, root.Execute(), "such as shop,billing", "%q", value)
	}
	require.NoError(t, validNamespaces([]string{"shop", "billing"}))
	require.NoError(t, validNamespaces([]string{"*"}))
}

// TestInviteNeedsConsent: a refused invitation does not replace the certificates of that name.
func TestInviteNeedsConsent(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("KUBECONFIG", filepath.Join(dir, "missing"))
	require.NoError(t, pki.Dir(dir).Init("prod", false))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "clusters.yaml"), []byte(`west: {address: "192.0.2.1:7946", context: west}`), 0o600))

	for flags, want := range map[string]string{
		"":                    "--namespaces is missing",
		"--allow-all-exports": "--namespaces is missing",
		"--namespaces shop":   "accept that with --allow-all-exports",
	} {
		root := newRoot()
		root.SetArgs(append([]string{"invite", "partner", "--pki", dir}, strings.Fields(flags)...))
		require.ErrorContains(t, root.Execute(), want, flags)
		require.NoFileExists(t, filepath.Join(dir, "partner-watcher.key"))
	}
}

func TestPKIDefaultDirectory(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("HOME", t.TempDir())
	t.Setenv("XDG_CONFIG_HOME", "")
	run := func(line string) error {
		root := newRoot()
		root.SetOut(t.Output())
		root.SetArgs(strings.Fields(line))
		return root.Execute()
	}

	require.NoError(t, run("pki init --clusterset prod"))
	require.NoError(t, run("pki issue --cluster west"))
	require.FileExists(t, filepath.Join(newConnect().Flag("pki").DefValue, "west-watcher.key"))
	require.NoDirExists(t, "pki")
	require.ErrorContains(t, run("pki init --clusterset test --force"), "name that directory with --dir")

	require.NoError(t, run("pki init --clusterset prod --dir pki"))
	require.NoError(t, run("pki issue --cluster east"))
	require.FileExists(t, "pki/east-watcher.key", "an existing CA stays in use")
	require.NoError(t, run("pki init --clusterset test --force"))
}

// TestCommandsInPods: the connect of v0.1.0 runs these in Pods of any later version.
func TestCommandsInPods(t *testing.T) {
	for _, line := range []string{
		"status -o json",
		"retire west --force -c /etc/isthmus/watcher.yaml --watcher 192.0.2.1:7946 --watcher 192.0.2.2:7946",
		"hello hello-east.isthmus-test.global",
		"hello --name west",
	} {
		cmd, args, err := newRoot().Find(strings.Fields(line))
		require.NoError(t, err, line)
		require.NoError(t, cmd.ParseFlags(args), line)
		require.NoError(t, cmd.ValidateArgs(cmd.Flags().Args()), line)
	}
}

func TestDefaultPKIWithoutHome(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("HOME", "")
	t.Setenv("XDG_CONFIG_HOME", "")
	dir := func() string { return newConnect().Flag("pki").DefValue }
	require.True(t, filepath.IsAbs(dir()), dir())
	require.NoError(t, os.Mkdir("isthmus-pki", 0o700))
	require.Equal(t, "isthmus-pki", dir(), "an existing CA stays in use")
}

func TestMisplacedArguments(t *testing.T) {
	for args, want := range map[string]string{
		"connect west east":     "name each cluster with --context",
		"connect --context a b": "name each cluster with --context",
		"list payments":         "unknown command",
		"disconnect west":       "name each cluster with --context",
		"test west":             "name each cluster with --context",
		"check -f watcher.yaml": "use -c",
	} {
		root := newRoot()
		root.SetArgs(strings.Fields(args))
		require.ErrorContains(t, root.Execute(), want, args)
	}
}
