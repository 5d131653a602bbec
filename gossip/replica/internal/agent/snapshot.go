package agent

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"google.golang.org/protobuf/encoding/protodelim"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/atomicfile"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/stream"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// An agent's snapshot is a magic line, length-delimited protobufs (SnapshotHeader, then PullResponses), and the
// SHA-256 of all that. The sum finds damage; the signatures in it find forgery.
const (
	snapshotFile  = "table.isthmus"
	snapshotMagic = "isthmus table v1\n"
	// minSnapshotInterval bounds the writing when the table changes all the time. What an agent restarts with is then at most
	// so much behind, and marked stale.
	minSnapshotInterval = 10 * time.Second
	// snapshotRate, in bytes a second, makes that longer for a large table: two minutes for a million services.
	snapshotRate = 2 << 20
	// snapshotPoll is how soon after a quiet time a change is written.
	snapshotPoll = time.Second
	maxFrame     = 2 << 20
	// maxHeader is larger, because the addresses of all gateways' host names are in the header.
	maxHeader = 64 << 20
)

// Restore fills the table from the snapshot, if there is one. Call it before Run. After an error, the table counts
// as loaded only when a watcher has brought what is missing.
func (s *Subscriber) Restore() error {
	if s.config.SnapshotDir == "" {
		return nil
	}
	path := filepath.Join(s.config.SnapshotDir, snapshotFile)
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	if err := s.restore(f, info.Size()); err != nil {
		return fmt.Errorf("snapshot %s: %w; waiting for a watcher to send the missing records", path, err)
	}
	s.tally.setLastSeen(info.ModTime())
	s.config.Table.SetLoaded()
	s.log.Info("table restored from disk", "file", path, "clusters", len(s.config.Table.Clusters()))
	return nil
}

func (s *Subscriber) restore(f io.Reader, size int64) error {
	sum := sha256.New()
	frames := bufio.NewReaderSize(io.TeeReader(io.LimitReader(f, size-sha256.Size), sum), 64<<10)
	magic := make([]byte, len(snapshotMagic))
	if _, err := io.ReadFull(frames, magic); err != nil || string(magic) != snapshotMagic {
		return errors.New("it is not a table of this version")
	}
	header := &wire.SnapshotHeader{}
	if err := (protodelim.UnmarshalOptions{MaxSize: maxHeader}).UnmarshalFrom(frames, header); err != nil {
		return err
	}
	if want := s.config.Identity.ID().Clusterset; header.Clusterset != want {
		return fmt.Errorf("it is of clusterset %q, not %q", store.Truncate(header.Clusterset), want)
	}
	view, err := stream.DecodeView(header.Viewer)
	if err != nil {
		return err
	}
	rulesErr := s.setRules(header.Viewer)
	if err := s.restoreParts(frames); err != nil {
		return err
	}
	switch want, err := io.ReadAll(f); {
	case err != nil:
		return err
	case !bytes.Equal(want, sum.Sum(nil)):
		return errors.New("its checksum is wrong")
	case rulesErr != nil: // without the rules, too much would be accepted
		return rulesErr
	}
	s.storeView(view)
	if header.Members != nil {
		s.setMembers(header.Members)
	}
	addresses, err := stream.ApplyGateways(nil, header.Gateways, s.store.Limits)
	if err == nil && header.VirtualIps != nil {
		addresses, err = stream.ApplyVirtualIPs(addresses, header.VirtualIps)
	}
	if err != nil {
		s.log.Warn("addresses of gateways not restored", "error", err)
		return nil
	}
	s.gateways.Store(stream.OnlyAddresses(addresses))
	return nil
}

// restoreParts loads the parts that are still trusted and within the limits, one at a time. The error reports the
// others.
func (s *Subscriber) restoreParts(frames *bufio.Reader) error {
	var begin *wire.PullResponse // the first piece of the part that comes next
	var end error                // why there are no more pieces
	next := func() (*wire.PullResponse, error) {
		if m := begin; m != nil {
			begin = nil
			return m, nil
		}
		m := &wire.PullResponse{}
		if end = (protodelim.UnmarshalOptions{MaxSize: maxFrame}).UnmarshalFrom(frames, m); end != nil {
			return nil, end
		}
		if m.Head != nil {
			begin = m
			return nil, io.EOF
		}
		return m, nil
	}
	if _, err := next(); err == nil {
		return part.ErrMalformed
	}
	var first error
	refused, all := 0, 0
	for ; begin != nil; all++ {
		h, p, err := s.store.Receive(part.Empty, next)
		if err == nil {
			_, err = s.store.Adopt(h, p)
		}
		if err != nil {
			refused++
			first = cmp.Or(first, err)
		}
		for begin == nil && end == nil { // the rest of a part that is refused
			_, _ = next()
		}
	}
	switch {
	case !errors.Is(end, io.EOF):
		return end
	case refused > 0:
		return fmt.Errorf("%d of %d clusters are refused: %w", refused, all, first)
	}
	return nil
}

// runSnapshotWriter writes the table when it has changed, not too often, and once more at the end.
func (s *Subscriber) runSnapshotWriter(ctx context.Context) error {
	var next time.Time
	tick := time.Tick(snapshotPoll)
	for wake.Wait(ctx, tick) {
		if !time.Now().Before(next) && s.dirty.Load() {
			s.saveIfDirty()
			var size uint64
			for _, h := range s.store.Heads() {
				size += h.Bytes
			}
			next = time.Now().Add(max(minSnapshotInterval, time.Duration(size/snapshotRate)*time.Second))
		}
	}
	s.saveIfDirty()
	return nil
}

// snapshotMu serializes snapshot writes: two subscribers may share a directory during a Corefile reload.
var snapshotMu sync.Mutex

// saveIfDirty writes the table if there is something new to write. A disk that is full or gone costs the copy, not the
// service.
func (s *Subscriber) saveIfDirty() {
	view := s.view.Load()
	if view == nil || !s.config.Table.Complete() || !s.dirty.Swap(false) {
		return
	}
	snapshotMu.Lock()
	defer snapshotMu.Unlock()
	err := atomicfile.WriteFrom(filepath.Join(s.config.SnapshotDir, snapshotFile), 0o644, func(f io.Writer) error {
		return s.writeSnapshot(f, view)
	})
	if err != nil {
		s.dirty.Store(true)
		s.dedupLog.Error("snapshot not written", "error", err)
	}
}

func (s *Subscriber) writeSnapshot(f io.Writer, view *discovery.Viewer) error {
	sum := sha256.New()
	w := bufio.NewWriterSize(io.MultiWriter(f, sum), 64<<10)
	_, _ = w.WriteString(snapshotMagic) // it fits into the buffer
	header := &wire.SnapshotHeader{Clusterset: s.config.Identity.ID().Clusterset, Viewer: stream.EncodeView(view, s.store.Import(), time.Duration(s.forget.Load()))}
	header.Viewer.Access = s.access()
	if addresses := stream.OnlyAddresses(s.Gateways()); addresses != nil { // states would be of any age
		header.Gateways = stream.EncodeGateways(addresses)
		if addresses.Virtual != nil {
			header.VirtualIps = stream.EncodeVirtualIPs(addresses)
		}
	}
	if m := s.members.Load(); m != nil {
		header.Members = m.Encode()
	}
	if _, err := protodelim.MarshalTo(w, header); err != nil {
		return err
	}
	for _, h := range s.store.Heads() {
		h, p := s.store.Get(h.Cluster)
		if h == nil {
			continue // forgotten meanwhile
		}
		err := p.Send(h, nil, func(m *wire.PullResponse) error {
			_, err := protodelim.MarshalTo(w, m)
			return err
		})
		if err != nil {
			return err
		}
	}
	if err := w.Flush(); err != nil {
		return err
	}
	_, err := f.Write(sum.Sum(nil))
	return err
}
