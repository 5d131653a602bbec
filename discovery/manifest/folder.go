package manifest

import (
	"bytes"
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
	// settle is how long a folder must have no event before its files are read. Until then some may be half written.
	settle = 5 * time.Millisecond
	// lookEvery is how often the folder is read without an event. Network file systems send none, nor does a link that leads
	// to another folder now. A new folder is complete if nobody has changed it for as long.
	lookEvery = time.Second
	// restPerFile lets a large folder be read less often while nothing says that it has changed. A file takes 10 µs.
	restPerFile = 2 * time.Millisecond
)

// folder is what the manifests of a folder say.
type folder struct {
	dir     string
	keep    string // where copies of objects as they were last good are; empty: there are none
	log     *slog.Logger
	broken  prometheus.Gauge
	report  func(problems []string)
	stores  map[string]kube.Store // by kind
	was     fs.FileInfo           // the folder that was read last; another one may have its path now
	rests   time.Time             // until when its files are not looked at without a reason
	settled bool                  // it is complete: files that are missing were deleted
	files   map[string]*file
	others  []string          // files and folders that are not read; folders end with a slash
	objects map[ident]*object // in the stores: of several with one name, the first by file and line
}

// file is what is known of one manifest. Its objects are in force: those with a mistake as they were last good.
type file struct {
	info fs.FileInfo // when it was read last; nil: read it again
	content
}

func newFolder(dir string) *folder {
	return &folder{
		dir: filepath.Clean(dir), log: slog.New(slog.DiscardHandler), files: map[string]*file{},
		broken: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "isthmus_manifest_broken_files",
			Help: "Manifests with a mistake. What is wrong is in force as it was last good.",
		}),
	}
}

// follow implements [kube.Config.Feed]: it reads the folder whenever it changes.
func (f *folder) follow(ctx context.Context, stores map[string]kube.Store, ready func()) {
	f.stores = stores
	var events chan fsnotify.Event // nil, so that none comes, if there is no watcher
	var lost chan error
	watcher, err := fsnotify.NewBufferedWatcher(4096)
	if err == nil {
		defer watcher.Close()
		events, lost = watcher.Events, watcher.Errors
	} else {
		f.log.Warn("no file events, reading manifests every second", "error", err)
	}
	news := true
	for quiet := true; ctx.Err() == nil; {
		if watcher != nil {
			_ = watcher.Add(f.dir) // each time, because its path may lead to another folder now
		}
		changed, err := f.read(quiet)
		if news = news || changed; err != nil {
			f.log.Error("manifests are not read, their last state stays", "error", err)
		} else {
			if news { // thousands of objects take their time to compare
				f.publish()
			}
			ready()
			if news && quiet { // before, what is missing may be on its way
				f.tell()
				news = false
			}
		}
		quiet = true
		for due := time.After(lookEvery); due != nil || len(events) > 0; { // one of them may say that the folder is going away
			select {
			case <-ctx.Done():
				return
			case event := <-events:
				if event.Name == f.dir { // it was removed or renamed; a new one may have its inode
					f.was = nil
				}
				name := filepath.Base(event.Name)
				if known := f.files[name]; known != nil {
					known.info = nil // its time and size may be the same
				}
				if isManifest(name) || name == "..data" { // kubelet swaps ..data when a ConfigMap changes
					quiet, due = false, time.After(settle)
				}
			case err := <-lost:
				f.rests = time.Time{}
				f.log.Warn("file events were lost, manifests are read again within a second", "error", err)
			case <-due:
				due = nil
			}
		}
	}
}

// feed is follow for a folder that was read once.
func (f *folder) feed(_ context.Context, stores map[string]kube.Store, ready func()) {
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
func (f *folder) read(quiet bool) (changed bool, err error) {
	root, err := os.OpenRoot(f.dir) // links must not lead out of it
	if err != nil {
		return false, err
	}
	defer root.Close()
	now, err := root.Stat(".")
	if err != nil {
		return false, err
	}
	same := os.SameFile(f.was, now)
	if quiet && f.settled && same && f.was.ModTime().Equal(now.ModTime()) && time.Now().Before(f.rests) {
		return false, nil
	}
	entries, err := fs.ReadDir(root.FS(), ".")
	if err != nil {
		return false, err
	}
	there := map[string]bool{}
	f.others = nil
	for _, entry := range entries {
		switch name := entry.Name(); {
		case strings.HasPrefix(name, "."):
		case entry.IsDir():
			f.others = append(f.others, name+"/")
		case !isManifest(name):
			f.others = append(f.others, name)
		default:
			there[name] = true
			changed = f.load(root, name) || changed
		}
	}
	f.rests = time.Now().Add(restPerFile * time.Duration(len(there)))
	copies, _ := os.ReadDir(f.keep)
	if !same && len(there) == 0 && len(f.files)+len(copies) > 0 { // it is not mounted or checked out yet
		return changed, errors.New("the folder is empty, and was not: waiting for a manifest")
	}
	f.was, f.settled = now, f.objects == nil || same && (f.settled || quiet)
	if !f.settled {
		return changed, nil
	}
	files := len(f.files)
	maps.DeleteFunc(f.files, func(name string, _ *file) bool { return !there[name] })
	for _, c := range copies {
		if !there[c.Name()] {
			_ = os.Remove(filepath.Join(f.keep, c.Name())) // it is tried again
		}
	}
	return changed || len(f.files) < files, nil
}

// load reads a file if it has changed, and reports whether it says something else now. Objects with a mistake stay as they were
// last good.
func (f *folder) load(root *os.Root, name string) bool {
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
		data, err = text(root, info, name)
	}
	now := parse(name, data)
	if known.info = info; err != nil {
		known.info = nil // a network file system may have it again in a moment
		now.unclear, now.mistakes = true, []Problem{{File: name, Text: f.unreadable(root, name, err)}}
	}
	before, kept := known.objects, filepath.Join(f.keep, name)
	if f.keep != "" && before == nil && (len(now.mistakes) > 0 || len(now.objects) == 0) {
		old, _ := os.ReadFile(kept) // there may be no copy
		before = parse(name, old).objects
	}
	if len(before) > 0 && err == nil && (len(data) == 0 || now.foreign) { // a full disk leaves an empty file behind
		now.unclear, now.foreign = true, false
		now.mistakes = []Problem{{File: name, Text: "has no Kubernetes object any more: to take its objects away, delete it"}}
	}
	there := map[ident]bool{}
	for _, o := range now.objects {
		there[o.ident] = true
	}
	for _, o := range before {
		if !there[o.ident] && now.holds(o.written) {
			now.objects = append(now.objects, o)
		}
	}
	for _, p := range now.mistakes {
		f.log.Error("manifest is broken, its last good version stays in force", "problem", p.String())
	}
	changed := err == nil || !slices.Equal(known.mistakes, now.mistakes)
	if known.content = now; f.keep != "" && err == nil && !now.foreign {
		if len(now.mistakes) > 0 {
			data = written(now.objects)
		}
		if err := errors.Join(os.MkdirAll(f.keep, 0o700), os.WriteFile(kept, data, 0o600)); err != nil {
			f.log.Warn("manifest is not kept for the next start", "error", err)
		}
	}
	return changed
}

func text(root *os.Root, info fs.FileInfo, name string) ([]byte, error) {
	switch {
	case !info.Mode().IsRegular(): // reading a pipe may never end
		return nil, errors.New("is not a regular file")
	case info.Size() > MaxFileSize:
		return nil, fmt.Errorf("has more than %d MiB: split it", MaxFileSize>>20)
	}
	return root.ReadFile(name)
}

// unreadable says why a file can't be read.
func (f *folder) unreadable(root *os.Root, name string, err error) string {
	if _, found := os.Stat(filepath.Join(f.dir, name)); found == nil {
		if _, refused := root.Stat(name); refused != nil {
			return "is a link that leads out of the folder: copy the file, or name its folder"
		}
	}
	return cmp.Or(errors.Unwrap(err), err).Error() // without the name
}

// written returns objects as a manifest.
func written(objects []*object) []byte {
	var out bytes.Buffer
	for _, o := range objects {
		if text, err := json.Marshal(o.value); err == nil {
			out.WriteString("---\n")
			out.Write(append(text, '\n'))
		}
	}
	return out.Bytes()
}

// tell says what is wrong, and what has no effect.
func (f *folder) tell() {
	useless, notes := f.useless()
	for _, p := range useless {
		f.log.Warn("object in a manifest has no effect", "problem", p.String())
	}
	for _, p := range notes {
		f.log.Info("part of a manifest is passed over", "note", p.String())
	}
	if others := f.notRead(); len(others) > 0 {
		f.log.Info("files and folders without manifests are not read", "names", others[:min(len(others), maxOthers)], "count", len(others))
	}
	var problems []string
	for _, p := range append(f.mistakes(), useless...) {
		problems = append(problems, p.String())
	}
	f.report(problems)
}

// publish tells the stores what has changed.
func (f *folder) publish() {
	now, broken := map[ident]*object{}, 0
	for _, name := range slices.Sorted(maps.Keys(f.files)) {
		for _, o := range f.files[name].objects {
			if now[o.ident] == nil {
				now[o.ident] = o
			}
		}
		broken += min(len(f.files[name].mistakes), 1)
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
