package main

import (
	"path"
	"path/filepath"
	"strings"

	"golang.org/x/mod/semver"
)

// publish signs and uploads the content of distDir. The GitHub release comes last, because it announces the rest.
func (r *release) publish() error {
	sums := filepath.Join(distDir, "SHA256SUMS")
	if err := run(nil, "cosign", "sign-blob", "--yes", "--bundle", sums+".sigstore.json", sums); err != nil {
		return err
	}

	// With the digests of the archive, the signature also covers the image in the registry.
	target := "docker://" + r.image + ":" + r.version
	if err := run(nil, "skopeo", "copy", "--all", "--preserve-digests", "oci-archive:"+r.path(imageArchive), target); err != nil {
		return err
	}

	chart := filepath.Join(distDir, "isthmus-"+strings.TrimPrefix(r.version, "v")+".tgz")
	if err := run(nil, "helm", "push", chart, "oci://"+path.Dir(r.image)+"/charts"); err != nil {
		return err
	}

	files, err := filepath.Glob(filepath.Join(distDir, "*"))
	if err != nil {
		return err
	}
	args := []string{"release", "create", r.version, "--verify-tag", "--notes-file", filepath.Join(distDir, "notes.md")}
	if semver.Prerelease(r.version) != "" {
		args = append(args, "--prerelease")
	}
	return run(nil, "gh", append(args, files...)...)
}
