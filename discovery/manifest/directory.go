package manifest

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/fsnotify/fsnotify"
	"github.com/prometheus/client_golang/prometheus"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery/kube"
)

const (
	// MaxFileSize of a manifest. Kubernetes' own objects stop at 1.5 MiB (etcd's limit), so this is a file of many.
	MaxFileSize = 8 << 20
	// debounceDelay is how long the directory must have no event before its files are read. Until then some may be half written.
	debounceDelay = 5 * time.Millisecond
	// pollInterval is how often the directory is read without an event. Network file systems send none, nor does a retargeted symlink. A new
	// directory counts as complete if it is unchanged for as long.
	pollInterval = time.Second
	// pollDelayPerFile makes a large directory be polled less often. Checking a file takes 10 µs.
	pollDelayPerFile = 2 * time.Millisecond
)

var errTooLarge = fmt.Errorf("has more than %d MiB: split it", MaxFileSize>>20)

// directory is the parsed state of a manifest directory.
type directory struct {
	dir      string
	backups  *backups
	log      *slog.Logger
	broken   prometheus.Gauge
	report   func(problems []string)
	stores   map[string]kube.Store // by kind
	lastInfo fs.FileInfo           // the directory that was read last; another one may have its path now
	nextScan time.Time             // no polling before this time
	settled  bool                  // it is complete: files that are missing were deleted
	files    map[string]*file
	skipped  []string             // files and directories that are not read; directories end with a slash
	objects  map[objectID]*object // in the stores: of several with one name, the first by file and line
	single   []byte               // the text, if the input is one file: a pipe cannot be read again
}

// file is the state of one manifest. Its objects are the active ones: an invalid object keeps its last valid version.
type file struct {
	info fs.FileInfo // when it was read last; nil: read it again
	fileContent
}

func newDirectory(dir string) *directory {
	return &directory{
		dir: filepath.Clean(dir), log: slog.New(slog.DiscardHandler), files: map[string]*file{}, backups: &backups{},
		broken: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "isthmus_manifest_broken_files",
			Help: "Manifest files with errors, whose invalid objects keep their last valid version.",
		}),
	}
}

// watch implements [kube.Config.Feed]: it reads the directory whenever it changes.
func (f *directory) watch(ctx context.Context, stores map[string]kube.Store, ready func()) {
	f.stores = stores
	stopBackups := f.backups.start(f.log)
	defer stopBackups()

	var events chan fsnotify.Event // nil, so that none comes, if there is no watcher
	var lost chan error
	watcher, err := fsnotify.NewBufferedWatcher(4096)
	if err == nil {
		defer watcher.Close()
		events, lost = watcher.Events, watcher.Errors
	} else {
		f.log.Warn("no file events, reading manifests every second", "error", err)
	}
	dirty := true
	for quiet := true; ctx.Err() == nil; {
		if watcher != nil {
			_ = watcher.Add(f.dir) // each time, because its path may point to another directory now
		}
		changed, err := f.read(quiet)
		if dirty = dirty || changed; err != nil {
			f.log.Error("manifests not read, keeping their last known state", "error", err)
		} else {
			if dirty { // comparing thousands of objects is slow
				f.publish()
			}
			ready()
			if dirty && quiet { // until then, missing objects may still be written
				f.reportProblems()
				dirty = false
			}
		}
		quiet = true
		for due := time.After(pollInterval); due != nil || len(events) > 0; { // a queued event may report that the directory is being removed
			select {
			case <-ctx.Done():
				return
			case event := <-events:
				if event.Name == f.dir { // it was removed or renamed; a new one may have its inode
					f.lastInfo = nil
				}
				name := filepath.Base(event.Name)
				if known := f.files[name]; known != nil {
					known.info = nil // its time and size may be the same
				}
				if isManifest(name) || name == "..data" { // kubelet swaps ..data when a ConfigMap changes
					quiet, due = false, time.After(debounceDelay)
				}
			case err := <-lost:
				f.nextScan = time.Time{}
				f.log.Warn("file events were lost, manifests are read again within a second", "error", err)
			case <-due:
				due = nil
			}
		}
	}
}

// feedOnce implements [kube.Config.Feed] for a directory that was read once.
func (f *directory) feedOnce(_ context.Context, stores map[string]kube.Store, ready func()) {
	f.stores = stores
	f.publish()
	ready()
}

// isManifest reports whether a file is read. Names with a leading dot are those of editors and of ConfigMap mounts.
func isManifest(name string) bool {
	return !strings.HasPrefix(name, ".") && slices.Contains([]string{".yaml", ".yml", ".json"}, strings.ToLower(filepath.Ext(name)))
}

// read reads the files that have changed, and reports whether there was any. quiet says that there was no event since it was
// called last.
func (f *directory) read(quiet bool) (changed bool, err error) {
	root, err := os.OpenRoot(f.dir) // symlinks must not escape it
	if err != nil {
		return false, err
	}
	defer root.Close()
	now, err := root.Stat(".")
	if err != nil {
		return false, err
	}
	same := os.SameFile(f.lastInfo, now)
	if quiet && f.settled && same && f.lastInfo.ModTime().Equal(now.ModTime()) && time.Now().Before(f.nextScan) {
		return false, nil
	}
	entries, err := fs.ReadDir(root.FS(), ".")
	if err != nil {
		return false, err
	}
	present := map[string]bool{}
	f.skipped = nil
	for _, entry := range entries {
		switch name := entry.Name(); {
		case strings.HasPrefix(name, "."):
		case entry.IsDir():
			f.skipped = append(f.skipped, name+"/")
		case !isManifest(name):
			f.skipped = append(f.skipped, name)
		default:
			present[name] = true
			changed = f.loadFile(root, name) || changed
		}
	}
	f.nextScan = time.Now().Add(pollDelayPerFile * time.Duration(len(present)))
	if !same && len(present) == 0 && len(f.files)+len(f.backups.isInherited) > 0 { // it is not mounted or checked out yet
		return changed, errors.New("the directory is unexpectedly empty: waiting for a manifest")
	}
	f.lastInfo, f.settled = now, f.objects == nil || same && (f.settled || quiet)
	if !f.settled {
		return changed, nil
	}
	files := len(f.files)
	maps.DeleteFunc(f.files, func(name string, _ *file) bool { return !present[name] })
	f.backups.keepOnly(present)
	return changed || len(f.files) < files, nil
}

// loadFile reads a file if it has changed, and reports whether its content may differ now. Invalid objects keep their last valid version.
func (f *directory) loadFile(root *os.Root, name string) bool {
	known := f.files[name]
	if known == nil {
		known = &file{}
		f.files[name] = known
	}
	info, err := root.Stat(name)
	if old := known.info; err == nil && old != nil && os.SameFile(old, info) && old.ModTime().Equal(info.ModTime()) && old.Size() == info.Size() {
		return false
	}
	var data []byte
	if err == nil {
		data, err = readManifest(root, info, name)
	}
	now := parse(name, data)
	if known.info = info; err != nil {
		known.info = nil // a network file system may have it again in a moment
		now.unparsed, now.errs = true, []Problem{{File: name, Text: f.describeReadError(root, name, err)}}
	}
	before := known.objects
	if before == nil && (len(now.errs) > 0 || len(now.objects) == 0) {
		before = parse(name, f.backups.inherit(name)).objects
	}
	if len(before) > 0 && err == nil && (len(data) == 0 || now.notManifest) { // a full disk leaves an empty file behind
		now.unparsed, now.notManifest = true, false
		now.errs = []Problem{{File: name, Text: "no longer has a Kubernetes object: delete the file to remove its objects"}}
	}
	present := map[objectID]bool{}
	for _, o := range now.objects {
		present[o.objectID] = true
	}
	for _, o := range before {
		if !present[o.objectID] && now.mayContain(o.declaredAs) {
			now.objects = append(now.objects, o)
		}
	}
	for _, p := range now.errs {
		f.log.Error("manifest is invalid, keeping its last valid version", "problem", p.String())
	}
	changed := err == nil || !slices.Equal(known.errs, now.errs)
	known.fileContent = now
	if err == nil && !now.notManifest {
		if len(now.errs) > 0 {
			data = marshalObjects(now.objects)
		}
		f.backups.save(name, data)
	}
	return changed
}

func readManifest(root *os.Root, info fs.FileInfo, name string) ([]byte, error) {
	switch {
	case !info.Mode().IsRegular(): // reading a pipe may never end
		return nil, errors.New("is not a regular file")
	case info.Size() > MaxFileSize:
		return nil, errTooLarge
	}
	return root.ReadFile(name)
}

// describeReadError says why a file can't be read.
func (f *directory) describeReadError(root *os.Root, name string, err error) string {
	if _, found := os.Stat(filepath.Join(f.dir, name)); found == nil {
		if _, refused := root.Stat(name); refused != nil {
			return "is a symlink that points outside the directory: copy the file, or use its directory"
		}
	}
	return cmp.Or(errors.Unwrap(err), err).Error() // without the name
}

// marshalObjects returns objects as a manifest.
func marshalObjects(objects []*object) (out []byte) {
	for _, o := range objects {
		if text, err := json.Marshal(o.value); err == nil {
			out = fmt.Appendf(out, "---\n%s\n", text)
		}
	}
	return out
}

// reportProblems logs and reports errors and objects that have no effect.
func (f *directory) reportProblems() {
	ineffective, notes := f.findIneffective()
	for _, p := range ineffective {
		f.log.Warn("object in a manifest has no effect", "problem", p.String())
	}
	for _, p := range notes {
		f.log.Info("part of a manifest is ignored", "note", p.String())
	}
	if others := f.skippedNames(); len(others) > 0 {
		f.log.Info("files and directories without manifests are not read", "names", others[:min(len(others), maxSkippedNames)], "count", len(others))
	}
	var problems []string
	for _, p := range append(f.parseErrors(), ineffective...) {
		problems = append(problems, p.String())
	}
	f.report(problems)
}

// publish applies the changes to the stores.
func (f *directory) publish() {
	now, broken := map[objectID]*object{}, 0
	for _, name := range slices.Sorted(maps.Keys(f.files)) {
		for _, o := range f.files[name].objects {
			if now[o.objectID] == nil {
				now[o.objectID] = o
			}
		}
		broken += min(len(f.files[name].errs), 1)
	}
	f.broken.Set(float64(broken))
	for id, o := range now {
		if f.objects[id] != o {
			_ = f.stores[id.kind].Update(o.value) // it refuses only objects without a name
		}
	}
	for id := range f.objects {
		if now[id] == nil {
			_ = f.stores[id.kind].Delete(&metav1.ObjectMeta{Namespace: id.namespace, Name: id.name})
		}
	}
	f.objects = now
}
