//go:build linux && integration

package main

import (
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/registry"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// TestPublish uploads a release without root, and pulls it again. skopeo and helm are real. Scripts replace cosign and gh, which
// need the Internet.
func TestPublish(t *testing.T) {
	enterPublisherHome(t)
	host := startRegistry(t)

	require.NoError(t, os.WriteFile("program", []byte("the binary"), 0o600))
	r := release{image: host + "/org/isthmus", version: "v0.9.8-rc.1", time: time.Now(), licenses: "program"}
	require.NoError(t, r.writeImage([]binary{{"linux", "amd64", "program"}, {"linux", "arm64", "program"}}, t.TempDir()))
	require.NoError(t, r.writeChart())
	require.NoError(t, r.writeChecksums())
	runScript(t, "chmod -R a+rX dist bin ca.crt")

	require.NoError(t, r.publish())

	uploaded := "docker://" + r.image + ":v0.9.8-rc.1"
	signed := runScript(t, "skopeo inspect --raw oci-archive:dist/isthmus_v0.9.8-rc.1_image.tar")
	require.Equal(t, signed, runScript(t, "skopeo inspect --raw "+uploaded))
	runScript(t, "skopeo copy --all "+uploaded+" oci:pulled")
	runScript(t, "tar -xf dist/*_image.tar; diff -r blobs pulled/blobs")
	require.Empty(t, runScript(t, "find pulled -user root"))

	runScript(t, "helm pull oci://"+host+"/org/charts/isthmus --version 0.9.8-rc.1")
	require.Equal(t, "isthmus-0.9.8-rc.1.tgz: OK\n", runScript(t, "sha256sum --check --ignore-missing dist/SHA256SUMS"))

	want := "release create v0.9.8-rc.1 --verify-tag --notes-file dist/notes.md --prerelease " +
		"dist/SHA256SUMS dist/SHA256SUMS.sigstore.json dist/isthmus-0.9.8-rc.1.tgz dist/isthmus_v0.9.8-rc.1_image.tar\n"
	require.Equal(t, want, runScript(t, "cat gh.args"))
}

func TestPublishNeedsTag(t *testing.T) {
	const untagged = "v0.9.8-0.20260101000000-0123456789ab"
	require.ErrorContains(t, (&release{version: untagged, needsTag: true}).checkVersion(), "git tag")
	require.NoError(t, (&release{version: untagged}).checkVersion())
	require.NoError(t, (&release{version: "v0.9.8-rc.1", needsTag: true}).checkVersion())
}

// enterPublisherHome changes to a new directory, and puts the programs of publish into PATH. If the test runs as root, skopeo and
// helm run without root. They get none of the user's settings and logins.
func enterPublisherHome(t *testing.T) {
	skopeo := need.Program(t, "skopeo")
	helm := filepath.Join(need.Path(t, "ISTHMUS_DEPLOY_TOOLS", "deploy-tools"), "helm")
	deploy, err := filepath.Abs("..")
	require.NoError(t, err)

	home := t.TempDir()
	t.Chdir(home)
	require.NoError(t, os.Symlink(deploy, "deploy"))
	runScript(t, fmt.Sprintf("mkdir bin dist; install %q helm", helm)) // the clone may be closed to other users

	asUser := fmt.Sprintf("exec env -i HOME=%[1]q XDG_RUNTIME_DIR=%[1]q SSL_CERT_FILE=ca.crt ", home)
	if os.Getuid() == 0 {
		runScript(t, "chmod a+x ..; chown 65534 .")
		asUser += "setpriv --reuid 65534 --regid 65534 --clear-groups "
	}
	for name, script := range map[string]string{
		"skopeo": asUser + skopeo + ` "$@"`,
		"helm":   asUser + `./helm "$@"`,
		"cosign": `cp "$5" "$4"`, // from the signed file to the bundle
		"gh":     `echo "$@" >gh.args`,
	} {
		require.NoError(t, os.WriteFile(filepath.Join("bin", name), []byte("#!/bin/sh\n"+script+"\n"), 0o700))
	}
	t.Setenv("PATH", filepath.Join(home, "bin")+":"+os.Getenv("PATH"))
}

// startRegistry returns the address of a registry on loopback, and writes its certificate to ca.crt.
func startRegistry(t *testing.T) string {
	server := httptest.NewTLSServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	t.Cleanup(server.Close)

	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	require.NoError(t, os.WriteFile("ca.crt", certificate, 0o600))
	return server.Listener.Addr().String()
}

func runScript(t *testing.T, script string) string {
	t.Helper()
	out, err := exec.Command("sh", "-ec", script).CombinedOutput()
	require.NoError(t, err, "%s\n%s", script, out)
	return string(out)
}
