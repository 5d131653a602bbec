package manifest

import (
	"bytes"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// This file reads the inputs that [Check] accepts, but a watcher does not.

// helmDirectory matches the directories that `helm template --output-dir` creates for templates, with their parents:
// [RELEASE/]CHART/[charts/SUBCHART/]templates/.
var helmDirectory = regexp.MustCompile(`^([^/]+/){0,2}(charts/[^/]+/)*(charts/|templates/.*)?$`)

// readInput reads a directory, and unless it is a watcher's, also a file, "-" or the output of Helm.
func readInput(name string, isForWatcher bool) (*directory, error) {
	f := newDirectory(name)
	info, err := os.Stat(name)
	isDirectory := err == nil && info.IsDir()
	if !isForWatcher && !isDirectory {
		return f, f.readSingle(name)
	}

	if _, err := f.read(false); err != nil {
		return nil, fmt.Errorf("manifest directory: %w", err)
	}

	// A directory with manifests at its top may be a watcher's too, and that skips subdirectories.
	if isForWatcher || f.hasManifest() {
		return f, nil
	}
	return f, f.readHelmOutput()
}

func (f *directory) hasManifest() bool {
	for _, known := range f.files {
		if !known.notManifest {
			return true
		}
	}
	return false
}

// readSingle reads one file, which may be a pipe, or the standard input for "-".
func (f *directory) readSingle(name string) (err error) {
	input := os.Stdin
	if name != "-" {
		input, err = os.Open(filepath.Clean(name))
		if err != nil {
			return err
		}
		defer input.Close()
	}

	f.single, err = io.ReadAll(io.LimitReader(input, MaxFileSize+1))
	if err != nil {
		return err
	}
	if len(f.single) > MaxFileSize {
		return fmt.Errorf("%s: %w", name, errTooLarge)
	}

	// A failed command in a pipeline leaves an empty input, which must not pass.
	content := parse(name, f.single)
	if content.notManifest || len(bytes.TrimSpace(f.single)) == 0 {
		return fmt.Errorf("%s: has no Kubernetes object", name)
	}
	f.files[name] = &file{fileContent: content}
	return nil
}

// textOf returns the text of a file that was read, or nothing if it has gone since.
func (f *directory) textOf(name string) []byte {
	if f.single != nil {
		return f.single
	}
	text, _ := os.ReadFile(filepath.Join(f.dir, name))
	return text
}

// readHelmOutput reads the rendered templates of all charts in the directory, if it has any.
func (f *directory) readHelmOutput() error {
	root, err := os.OpenRoot(f.dir) // symlinks must not escape it
	if err != nil {
		return err
	}
	defer root.Close()

	templates, skipped := findTemplates(root.FS(), ".")
	if len(templates) == 0 {
		return nil
	}

	clear(f.files) // those at the top are no manifests, and among the skipped ones
	f.skipped = skipped
	for _, name := range templates {
		f.loadFile(root, name)
	}
	return nil
}

// findTemplates returns the rendered templates below dir, and the names of everything else there.
func findTemplates(tree fs.FS, dir string) (templates, skipped []string) {
	entries, _ := fs.ReadDir(tree, dir) // the caller lists an unreadable directory as skipped
	if slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() == "Chart.yaml" }) {
		return nil, nil // the source of a chart, whose templates are not YAML yet
	}

	for _, entry := range entries {
		switch name := path.Join(dir, entry.Name()); {
		case strings.HasPrefix(entry.Name(), "."):
		case entry.IsDir() && helmDirectory.MatchString(name+"/"):
			found, others := findTemplates(tree, name)
			if len(found) == 0 {
				others = []string{name + "/"}
			}
			templates = append(templates, found...)
			skipped = append(skipped, others...)
		case entry.IsDir():
			skipped = append(skipped, name+"/")
		case isManifest(entry.Name()) && strings.Contains("/"+name, "/templates/"):
			templates = append(templates, name)
		default:
			skipped = append(skipped, name)
		}
	}
	return templates, skipped
}
