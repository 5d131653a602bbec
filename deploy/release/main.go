// Command release builds all release artifacts, and with -publish signs and uploads them. The version is the one that Go writes into
// the binary, from git: tag the commit first.
//
//	isthmus_VERSION_OS_ARCH.tar.gz   the binary
//	isthmus_VERSION_image.tar        an OCI image for all Linux architectures
//	isthmus-VERSION.tgz              the Helm chart, which uses this image
//	isthmus_VERSION.cdx.json         the modules linked into the binary (SBOM, CycloneDX)
//	notes.md                         this version's part of the CHANGELOG
//	SHA256SUMS                       checksums of all these files; signing it covers them all
package main

import (
	"cmp"
	"crypto/sha256"
	"debug/buildinfo"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"golang.org/x/mod/module"
	"helm.sh/helm/v4/pkg/chart/common"
	chartutil "helm.sh/helm/v4/pkg/chart/v2/util"

	"github.com/isthmus-dns/isthmus/deploy"
)

// repoURL is the source repository.
const repoURL = "https://github.com/isthmus-dns/isthmus"

const cyclonedx = "github.com/CycloneDX/cyclonedx-gomod/cmd/cyclonedx-gomod@v1.10.0"

func main() {
	log.SetFlags(0)
	log.SetPrefix("release: ")
	image := flag.String("image", "", "where you will push the image, without a tag")
	platforms := flag.String("platforms", "linux/amd64,linux/arm64,darwin/amd64,darwin/arm64", "comma-separated OS/ARCH pairs to build for")
	publish := flag.Bool("publish", false, "sign and upload the release, with cosign, skopeo, helm and gh")
	flag.Parse()
	if flag.NArg() > 0 || *image == "" {
		flag.Usage()
		os.Exit(2)
	}
	r := release{image: *image, needsTag: *publish}
	if err := r.buildAll(strings.Split(*platforms, ",")); err != nil {
		log.Fatal(err)
	}
	if *publish {
		if err := r.publish(); err != nil {
			log.Fatal(err)
		}
	}
}

// distDir receives the artifacts. Its previous content is deleted.
const distDir = "dist"

// release describes the release being built.
type release struct {
	image    string // without a tag
	needsTag bool   // refuse a commit without a version tag
	version  string // such as v1.2.3
	commit   string
	time     time.Time // the commit's
	licenses string    // the file with the licenses of all modules
}

// binary is `isthmus` for one platform.
type binary struct{ os, arch, file string }

func (r *release) buildAll(platforms []string) error {
	work, err := os.MkdirTemp("", "isthmus-release-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(work) }()
	var programs []binary
	for _, platform := range platforms {
		system, arch, _ := strings.Cut(platform, "/")
		p := binary{system, arch, filepath.Join(work, system+"_"+arch)}
		log.Printf("building for %s", platform)
		if err := r.build(p); err != nil {
			return fmt.Errorf("%s: %w", platform, err)
		}
		programs = append(programs, p)
	}
	r.licenses = filepath.Join(work, "LICENSES")
	if err := writeLicenses(r.licenses, programs); err != nil {
		return err
	}
	notes, err := r.notes()
	if err != nil {
		return err
	}
	if err := errors.Join(os.RemoveAll(distDir), os.MkdirAll(distDir, 0o755)); err != nil {
		return err
	}
	for _, p := range programs {
		if err := r.writeArchive(r.path("isthmus_%s_"+p.os+"_"+p.arch+".tar.gz"), p.file); err != nil {
			return err
		}
	}
	if err := r.writeImage(programs, work); err != nil {
		return err
	}
	if err := r.writeChart(); err != nil {
		return err
	}
	if err := run(nil, "go", "run", cyclonedx, "bin", "-json", "-licenses", "-version", r.version, "-output", r.path("isthmus_%s.cdx.json"), programs[0].file); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(distDir, "notes.md"), []byte(notes), 0o644); err != nil {
		return err
	}
	if err := r.writeChecksums(); err != nil {
		return err
	}
	log.Printf("%s is in %s", r.version, distDir)
	return nil
}

// path returns where a file goes that has the version in its name.
func (r *release) path(name string) string {
	return filepath.Join(distDir, fmt.Sprintf(name, r.version))
}

// build compiles a binary. Go writes git's version into it.
func (r *release) build(p binary) error {
	err := run([]string{"CGO_ENABLED=0", "GOOS=" + p.os, "GOARCH=" + p.arch},
		"go", "build", "-buildvcs=true", "-trimpath", "-ldflags", "-s -w -X main.released="+r.image, "-o", p.file, "./cmd/isthmus")
	if err != nil {
		return err
	}
	info, err := buildinfo.ReadFile(p.file)
	if err != nil {
		return err
	}
	r.version = info.Main.Version
	if err := r.checkVersion(); err != nil {
		return err
	}
	for _, s := range info.Settings {
		switch s.Key {
		case "vcs.revision":
			r.commit = s.Value
		case "vcs.time":
			if r.time, err = time.Parse(time.RFC3339, s.Value); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkVersion refuses a version that cannot be released.
func (r *release) checkVersion() error {
	switch {
	case r.version == "(devel)" || strings.Contains(r.version, "+"):
		return fmt.Errorf("version %s: a release needs a git repository in which all changes are committed", r.version)
	case r.needsTag && module.IsPseudoVersion(r.version):
		return errors.New("this commit has no version: tag it, as in git tag v0.1.0")
	}
	return nil
}

// writeLicenses writes the licenses of all modules linked into the binaries.
func writeLicenses(to string, programs []binary) error {
	command := exec.Command("go", "run", "./deploy/release/licenses")
	for _, p := range programs {
		command.Args = append(command.Args, p.file)
	}
	command.Stderr = os.Stderr
	text, err := command.Output()
	return errors.Join(err, os.WriteFile(to, text, 0o644))
}

// notes returns what the CHANGELOG says about the version. Without a section of its own, those are the unreleased changes, so that a
// release takes only a tag.
func (r *release) notes() (string, error) {
	text, err := os.ReadFile("CHANGELOG.md")
	if err != nil {
		return "", err
	}

	sections := map[string]string{} // by the first word of the heading
	for section := range strings.SplitSeq(string(text), "\n## ") {
		heading, body, _ := strings.Cut(section, "\n")
		name, _, _ := strings.Cut(heading, " ")
		sections[name] = strings.TrimSpace(body)
	}

	notes := cmp.Or(sections[r.version], sections["Unreleased"])
	if notes == "" && !module.IsPseudoVersion(r.version) {
		return "", fmt.Errorf("CHANGELOG.md says nothing about %s: describe it under ## Unreleased, commit, and move the tag", r.version)
	}
	return notes + "\n", nil
}

// relativeLink matches relative Markdown links, which break outside the repository.
var relativeLink = regexp.MustCompile(`\]\(([^#:)][^:)]*\))`)

// writeChart packs the Helm chart.
func (r *release) writeChart() error {
	chart, err := deploy.Chart()
	if err != nil {
		return err
	}
	chart.Metadata.Version, chart.Metadata.AppVersion = strings.TrimPrefix(r.version, "v"), r.version
	readme, err := os.ReadFile("deploy/README.md")
	if err != nil {
		return err
	}
	readme = relativeLink.ReplaceAll(readme, []byte("]("+repoURL+"/blob/"+r.commit+"/deploy/$1"))
	chart.Files = append(chart.Files, &common.File{Name: "README.md", Data: readme})
	for _, file := range chart.Raw {
		if file.Name == chartutil.ValuesfileName {
			const local = "\n  repository: isthmus\n"
			if !strings.Contains(string(file.Data), local) {
				return errors.New("deploy/values.yaml no longer has the image's repository where it was")
			}
			file.Data = []byte(strings.Replace(string(file.Data), local, "\n  repository: "+r.image+"\n", 1))
		}
	}
	_, err = chartutil.Save(chart, distDir)
	return err
}

// writeChecksums writes SHA256SUMS in the format of sha256sum.
func (r *release) writeChecksums() error {
	files, err := os.ReadDir(distDir)
	if err != nil {
		return err
	}
	var sums strings.Builder
	for _, file := range files {
		data, err := os.ReadFile(filepath.Join(distDir, file.Name()))
		if err != nil {
			return err
		}
		fmt.Fprintf(&sums, "%x  %s\n", sha256.Sum256(data), file.Name())
	}
	return os.WriteFile(filepath.Join(distDir, "SHA256SUMS"), []byte(sums.String()), 0o644)
}

// run runs a command and shows its output.
func run(env []string, name string, args ...string) error {
	cmd := exec.Command(name, args...)
	cmd.Env = append(os.Environ(), env...)
	cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s %s: %w", name, cmp.Or(args...), err)
	}
	return nil
}
