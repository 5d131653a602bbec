package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// caBundle is what "forward . tls://…" verifies servers with.
const caBundle = "/etc/ssl/certs/ca-certificates.crt"

// imageArchive is the name of the OCI archive, for release.path.
const imageArchive = "isthmus_%s_image.tar"

// archiveFile is an entry of an archive. Entries have no times or owners, so that builds are reproducible.
type archiveFile struct {
	name, from string
	mode       int64
}

// writeArchive packs the binary with the licenses.
func (r *release) writeArchive(to, program string) error {
	out, err := os.Create(to)
	if err != nil {
		return err
	}
	zip := gzip.NewWriter(out)
	return errors.Join(writeTar(zip, archiveFile{"isthmus", program, 0o755}, archiveFile{"LICENSE", "LICENSE", 0o644}, archiveFile{"LICENSES", r.licenses, 0o644}), zip.Close(), out.Close())
}

// writeTar writes a tar archive, with an entry for each directory. skopeo would give an unlisted one to root, which fails for other users.
func writeTar(to io.Writer, files ...archiveFile) error {
	w := tar.NewWriter(to)
	listed := map[string]bool{}
	for _, f := range files {
		for i, char := range f.name {
			dir := f.name[:i+1]
			if char != '/' || listed[dir] {
				continue
			}
			listed[dir] = true
			if err := w.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: dir, Mode: 0o755}); err != nil {
				return err
			}
		}

		data, err := os.ReadFile(f.from)
		if err != nil {
			return err
		}
		if err := w.WriteHeader(&tar.Header{Name: f.name, Mode: f.mode, Size: int64(len(data))}); err != nil {
			return err
		}
		if _, err := w.Write(data); err != nil {
			return err
		}
	}
	return w.Close()
}

// writeImage makes an OCI archive with an image for each Linux binary, like the Dockerfile's.
func (r *release) writeImage(programs []binary, work string) error {
	index := v1.ImageIndex(empty.Index)
	for _, p := range programs {
		if p.os != "linux" {
			continue
		}
		image, err := r.imageOf(p)
		if err != nil {
			return err
		}
		platform := v1.Descriptor{Platform: &v1.Platform{OS: p.os, Architecture: p.arch}}
		index = mutate.AppendManifests(index, mutate.IndexAddendum{Add: plainImage{image}, Descriptor: platform})
	}
	dir := filepath.Join(work, "image")
	all, err := layout.Write(dir, empty.Index)
	if err != nil {
		return err
	}
	names := map[string]string{"org.opencontainers.image.ref.name": r.version, "io.containerd.image.name": r.image + ":" + r.version}
	if err := all.AppendIndex(index, layout.WithAnnotations(names)); err != nil {
		return err
	}
	var files []archiveFile
	if err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			files = append(files, archiveFile{strings.TrimPrefix(path, dir+"/"), path, 0o644})
		}
		return err
	}); err != nil {
		return err
	}
	out, err := os.Create(r.path(imageArchive))
	if err != nil {
		return err
	}
	return errors.Join(writeTar(out, files...), out.Close())
}

// plainImage has no artifactType in an index. Some versions of skopeo drop that field, which would change the index's digest.
type plainImage struct{ v1.Image }

// ArtifactType replaces the default, which is the media type of the configuration.
func (plainImage) ArtifactType() (string, error) { return "", nil }

// imageOf returns the image for one platform.
func (r *release) imageOf(p binary) (v1.Image, error) {
	var content bytes.Buffer
	if err := writeTar(&content, archiveFile{"isthmus", p.file, 0o755}, archiveFile{"LICENSES", r.licenses, 0o644}, archiveFile{caBundle[1:], caBundle, 0o644}); err != nil {
		return nil, err
	}
	layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) {
		return io.NopCloser(bytes.NewReader(content.Bytes())), nil
	}, tarball.WithMediaType(types.OCILayer))
	if err != nil {
		return nil, err
	}
	image := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	image, err = mutate.ConfigFile(image, &v1.ConfigFile{
		OS: p.os, Architecture: p.arch, RootFS: v1.RootFS{Type: "layers"}, Created: v1.Time{Time: r.time},
		Config: v1.Config{User: "65532:65532", Entrypoint: []string{"/isthmus"}, Cmd: []string{"help"}, Labels: map[string]string{
			"org.opencontainers.image.title":    "Isthmus",
			"org.opencontainers.image.source":   repoURL,
			"org.opencontainers.image.version":  r.version,
			"org.opencontainers.image.revision": r.commit,
			"org.opencontainers.image.licenses": "Apache-2.0",
		}},
	})
	if err != nil {
		return nil, err
	}
	return mutate.AppendLayers(image, layer)
}
