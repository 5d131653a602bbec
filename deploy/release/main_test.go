//go:build integration

package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/stretchr/testify/require"
	"helm.sh/helm/v4/pkg/chart/common"
	commonutil "helm.sh/helm/v4/pkg/chart/common/util"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
	"helm.sh/helm/v4/pkg/engine"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

const image = "registry.example/isthmus:v0.9.8"

// TestPackaging is the small form of TestRelease: it packs a short file in place of the binary.
func TestPackaging(t *testing.T) {
	root, err := filepath.Abs("../..")
	require.NoError(t, err)
	licenses := filepath.Join(t.TempDir(), "licenses")
	t.Chdir(root)
	require.NoError(t, writeLicenses(licenses, []binary{{file: need.Path(t, "ISTHMUS_BIN", "build")}}))

	t.Chdir(t.TempDir())
	for _, name := range []string{"LICENSE", "deploy"} {
		require.NoError(t, os.Symlink(filepath.Join(root, name), name))
	}
	require.NoError(t, os.WriteFile("program", []byte("the binary"), 0o600))
	require.NoError(t, os.Mkdir(distDir, 0o755))

	r := release{image: "registry.example/isthmus", version: "v0.9.8", commit: "0123abcd", time: time.Now(), licenses: licenses}
	require.NoError(t, r.writeArchive("dist/isthmus.tar.gz", "program"))
	require.NoError(t, r.writeImage([]binary{{"linux", runtime.GOARCH, "program"}}, t.TempDir()))
	require.NoError(t, r.writeChart())
	require.NoError(t, r.writeChecksums())

	archived := files(t, "dist/isthmus.tar.gz")
	require.Equal(t, "the binary", string(archived["isthmus"]))
	requireLicenses(t, archived)
	requireChart(t)
	requireImage(t, archived)
	requireChecksums(t)
}

func TestNotes(t *testing.T) {
	const untagged = "v0.9.8-0.20260101000000-0123456789ab"
	for name, tc := range map[string]struct{ version, changelog, want, wantErr string }{
		"only a tag":         {version: "v0.9.8", changelog: "## Unreleased\n\nNew.\n\n## v0.9.7\n\nOld.\n", want: "New.\n"},
		"its own section":    {version: "v0.9.7", changelog: "## Unreleased\n\nNew.\n\n## v0.9.7 (2026-01-01)\n\nOld.\n", want: "Old.\n"},
		"no changes":         {version: "v0.9.8", changelog: "## Unreleased\n\n## v0.9.7\n\nOld.\n", wantErr: "says nothing about v0.9.8"},
		"no tag, no changes": {version: untagged, changelog: "## Unreleased\n\n## v0.9.7\n\nOld.\n", want: "\n"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			require.NoError(t, os.WriteFile("CHANGELOG.md", []byte("# Changelog\n\n"+tc.changelog), 0o600))

			got, err := (&release{version: tc.version}).notes()
			if tc.wantErr != "" {
				require.ErrorContains(t, err, tc.wantErr)
				return
			}
			require.NoError(t, err)
			require.Equal(t, tc.want, got)
		})
	}
}

// TestRelease makes a release of a tagged clone, for this machine only. The binary, the image and the chart must agree
// on the version.
func TestRelease(t *testing.T) {
	need.Prerelease(t)
	need.Path(t, "ISTHMUS_DEPLOY_TOOLS", "deploy-tools")
	root, err := filepath.Abs("../..")
	require.NoError(t, err)
	clone := filepath.Join(t.TempDir(), "clone")
	shell := func(line string) {
		t.Helper()
		out, err := exec.Command("sh", "-ec", "cd "+clone+"; "+line).CombinedOutput()
		require.NoError(t, err, string(out))
	}
	out, err := exec.Command("git", "-c", "safe.directory=*", "clone", "-q", root, clone).CombinedOutput()
	require.NoError(t, err, string(out))
	shell("git tag v0.9.8")
	t.Chdir(clone)
	r := release{image: "registry.example/isthmus"}
	require.NoError(t, r.buildAll([]string{runtime.GOOS + "/" + runtime.GOARCH}))

	archived := files(t, "dist/isthmus_v0.9.8_"+runtime.GOOS+"_"+runtime.GOARCH+".tar.gz")
	program := archived["isthmus"]
	requireLicenses(t, archived)
	require.NoError(t, os.WriteFile("isthmus", program, 0o700))
	version, err := exec.Command("./isthmus", "version").Output()
	require.NoError(t, err)
	require.Contains(t, string(version), "isthmus v0.9.8,")
	help, err := exec.Command("./isthmus", "connect", "--help").Output()
	require.NoError(t, err)
	require.Contains(t, string(help), image)

	requireChart(t)
	if runtime.GOOS == "linux" {
		requireImage(t, archived)
	}
	requireChecksums(t)

	sbom, err := os.ReadFile("dist/isthmus_v0.9.8.cdx.json")
	require.NoError(t, err)
	require.Contains(t, string(sbom), "MPL-2.0")

	require.NoError(t, os.WriteFile("README.md", nil, 0o600))
	require.ErrorContains(t, r.buildAll([]string{runtime.GOOS + "/" + runtime.GOARCH}), "all changes are committed")
}

func requireLicenses(t *testing.T, archived map[string][]byte) {
	t.Helper()
	for _, part := range []string{"Go 1.", "github.com/hashicorp/memberlist v", "Mozilla Public License"} {
		require.Contains(t, string(archived["LICENSES"]), part)
	}
}

// requireChart checks that the chart in dist uses the released image, and that its links work outside the repository.
func requireChart(t *testing.T) {
	t.Helper()
	chart, err := loader.Load("dist/isthmus-0.9.8.tgz")
	require.NoError(t, err)
	for _, file := range chart.Files {
		if file.Name == "README.md" {
			require.Contains(t, string(file.Data), "("+repoURL+"/blob/")
			require.NotContains(t, string(file.Data), "](../")
		}
	}
	given := map[string]any{
		"clusterset": "prod", "cluster": "west", "tunnel": map[string]any{"enabled": false}, "podIdentity": false, "importServices": false,
	}
	values, err := commonutil.ToRenderValues(chart, given, common.ReleaseOptions{Namespace: "isthmus"}, nil)
	require.NoError(t, err)
	objects, err := engine.Render(chart, values)
	require.NoError(t, err)
	var text strings.Builder
	for _, object := range objects {
		text.WriteString(object)
	}
	require.Equal(t, 2, strings.Count(text.String(), "image: "+image), "in the watchers and the agents")
}

// requireImage checks that the image in dist has the files of the archive.
func requireImage(t *testing.T, archived map[string][]byte) {
	t.Helper()
	for name, content := range files(t, "dist/isthmus_v0.9.8_image.tar") {
		require.NoError(t, os.MkdirAll(filepath.Join("image", filepath.Dir(name)), 0o755))
		require.NoError(t, os.WriteFile(filepath.Join("image", name), content, 0o600))
	}
	all, err := layout.ImageIndexFromPath("image")
	require.NoError(t, err)
	manifest, err := all.IndexManifest()
	require.NoError(t, err)
	index, err := all.ImageIndex(manifest.Manifests[0].Digest)
	require.NoError(t, err)
	manifest, err = index.IndexManifest()
	require.NoError(t, err)
	require.Equal(t, runtime.GOARCH, manifest.Manifests[0].Platform.Architecture)
	one, err := index.Image(manifest.Manifests[0].Digest)
	require.NoError(t, err)
	content := untar(t, mutate.Extract(one))
	require.True(t, bytes.Equal(archived["isthmus"], content["isthmus"]), "another program")
	require.NotEmpty(t, content[caBundle[1:]])
	require.Equal(t, archived["LICENSES"], content["LICENSES"])
	config, err := one.ConfigFile()
	require.NoError(t, err)
	require.Equal(t, "v0.9.8", config.Config.Labels["org.opencontainers.image.version"])
	require.Equal(t, repoURL, config.Config.Labels["org.opencontainers.image.source"])
	require.Greater(t, config.Created.Year(), 2000)
}

// requireChecksums checks that SHA256SUMS covers all other files in dist.
func requireChecksums(t *testing.T) {
	t.Helper()
	sums, err := os.ReadFile("dist/SHA256SUMS")
	require.NoError(t, err)
	listed := 0
	for line := range strings.Lines(string(sums)) {
		sum, name, _ := strings.Cut(strings.TrimSpace(line), "  ")
		content, err := os.ReadFile(filepath.Join("dist", name))
		require.NoError(t, err)
		got := sha256.Sum256(content)
		require.Equal(t, sum, hex.EncodeToString(got[:]), name)
		listed++
	}
	there, err := os.ReadDir("dist")
	require.NoError(t, err)
	require.Len(t, there, listed+1)
}

// files returns what is in an archive.
func files(t *testing.T, name string) map[string][]byte {
	t.Helper()
	f, err := os.Open(name)
	require.NoError(t, err)
	defer f.Close()
	if filepath.Ext(name) != ".gz" {
		return untar(t, f)
	}
	zip, err := gzip.NewReader(f)
	require.NoError(t, err)
	return untar(t, zip)
}

func untar(t *testing.T, from io.Reader) map[string][]byte {
	t.Helper()
	content := map[string][]byte{}
	for r := tar.NewReader(from); ; {
		header, err := r.Next()
		if errors.Is(err, io.EOF) {
			return content
		}
		require.NoError(t, err)
		if header.Typeflag == tar.TypeDir {
			continue
		}
		content[header.Name], err = io.ReadAll(r)
		require.NoError(t, err)
	}
}
