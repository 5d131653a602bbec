// Package manifest reads a directory of Kubernetes manifests instead of an API server.
//
//	files ──fsnotify──▶ directory.read ─▶ parse ─▶ objects ─▶ directory.publish ─▶ discovery/kube ─▶ discovery.Update
//
// [github.com/isthmus-dns/isthmus/discovery/kube] gets the same objects that an API server would give it.
package manifest

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/discovery/lognews"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
)

// Source is a [kube.Source] of the objects in a directory. Methods that need an API server must not be called.
type Source struct {
	*kube.Source
	dir      string
	config   kube.Config
	settings *atomic.Pointer[kube.Settings] // holds nil while they are those of config
}

// New checks that the directory is readable. It starts nothing. backupDir keeps the last valid version of each manifest across restarts; ""
// disables that.
func New(dir, backupDir string, c kube.Config) (*Source, error) {
	if _, err := os.ReadDir(dir); err != nil {
		return nil, fmt.Errorf("manifest directory: %w", err)
	}
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	f := newDirectory(dir)
	f.backups.dir = backupDir
	f.log = lognews.Logger(c.Logger.With("dir", dir))
	if c.Registerer != nil {
		if err := c.Registerer.Register(f.broken); err != nil {
			return nil, fmt.Errorf("manifest metrics: %w", err)
		}
	}
	c.Feed, c.Options.Folder = f.watch, true
	source, err := kube.New(c)
	if err != nil {
		return nil, err
	}
	f.report = func(problems []string) {
		source.Tell(kube.Finding{Kind: "manifest", Texts: problems, Typed: finding.FromTexts(finding.ExportProblem, problems...)})
	}
	return &Source{Source: source, dir: dir, config: c, settings: new(atomic.Pointer[kube.Settings])}, nil
}

// Set replaces the settings. It doesn't wait. Its receiver is a value, as that of the method that it overrides is.
func (s Source) Set(now kube.Settings) {
	s.settings.Store(&now)
	s.Source.Set(now)
}

// Confirm rereads the directory. It returns nil if none of the services in gone is exported there, and none of those in emptied has an
// endpoint. It returns an error if unparsable text contains the name of one, because that text may define it.
func (s *Source) Confirm(ctx context.Context, gone, emptied []discovery.Key) error {
	var names []string
	for _, key := range slices.Concat(gone, emptied) {
		names = append(names, string(key))
	}
	second, err := s.reread(names)
	if err != nil {
		return err
	}
	return second.Confirm(ctx, gone, emptied)
}

// ConfirmHosts is Confirm for hosts.
func (s *Source) ConfirmHosts(ctx context.Context, gone []discovery.HostKey) error {
	var names []string
	for _, key := range gone {
		names = append(names, strings.TrimPrefix(key.Name, "*."))
	}
	second, err := s.reread(names)
	if err != nil {
		return err
	}
	return second.ConfirmHosts(ctx, gone)
}

// reread returns a source with the present content of the directory. It fails if unparsable text has the first label of a name.
func (s *Source) reread(names []string) (*kube.Source, error) {
	f := newDirectory(s.dir)
	if _, err := f.read(false); err != nil {
		return nil, err
	}

	unparsed := f.unparsedWords()
	for _, name := range names {
		if label, _, _ := strings.Cut(name, "."); unparsed[label] != nil {
			return nil, fmt.Errorf("%s may be in an invalid manifest: %s", name, unparsed[label].errs[0])
		}
	}

	c := s.config
	c.Feed, c.Registerer = f.feedOnce, nil
	if now := s.settings.Load(); now != nil {
		c.Settings = *now
	}
	return kube.New(c)
}
