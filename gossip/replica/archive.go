package replica

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/encoding/protodelim"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// The archive lets the remote records outlive all watchers of a cluster, if these restart while no remote cluster is reachable. Each
// part is stored as it is pulled: length-delimited PullResponses, compressed with gzip, whose header has the time. Its signature is
// verified when it is restored.

const (
	// maxArchiveBytes is below the 1 MiB of a ConfigMap, and leaves room for the names of 1,000 clusters.
	maxArchiveBytes = 900 << 10
	// archiveInterval bounds the writes to 30 KiB a second.
	archiveInterval = 30 * time.Second
	// archiveRefresh is how often an unchanged archive is written, so that one which no watcher has kept shows its age.
	archiveRefresh = time.Hour
	// maxCompression bounds what a stored part expands to. Records shrink to a tenth or a twentieth.
	maxCompression = 100
	// maxArchiveFrame is that of a pull, with a margin.
	maxArchiveFrame = 2 << 20
)

// Archive persists the parts of remote clusters.
type Archive interface {
	// LoadParts returns what SaveParts got last, or nothing.
	LoadParts(ctx context.Context) (map[string][]byte, error)
	// SaveParts replaces all parts, by cluster. Together they have less than 1 MiB.
	SaveParts(ctx context.Context, parts map[string][]byte) error
}

// archiveState is the archive, and what it lacks.
type archiveState struct {
	Archive                                 // nil: none
	gap     atomic.Pointer[finding.Finding] // nil unless this watcher keeps the archive, and it lacks a cluster
}

func (a *archiveState) findings() []finding.Finding {
	if gap := a.gap.Load(); gap != nil {
		return []finding.Finding{*gap}
	}
	return nil
}

// ArchiveIn sets where remote parts are persisted. Call it before Run, and only with RememberIn.
func (r *Replica) ArchiveIn(a Archive) { r.archive.Archive = a }

// archivedVersion tells two archived states of a part apart. The key matters, because its certificate expires.
type archivedVersion struct {
	discovery.Version
	keyID string
}

// KeepArchive keeps the archive close to the complete table until ctx ends. Only the leader calls it.
func (r *Replica) KeepArchive(ctx context.Context) {
	if r.archive.Archive == nil || !r.waitUntil(ctx, func() bool { return r.startup.hasReached(phaseComplete) }) {
		return
	}
	defer r.archive.gap.Store(nil)
	var saved map[string]archivedVersion // nil before the first success
	var next time.Time
	for tick := time.Tick(pollInterval); wake.Wait(ctx, tick); {
		if time.Now().Before(next) {
			continue
		}
		heads, versions := r.headsToArchive()
		if saved != nil && maps.Equal(saved, versions) && time.Since(next) < archiveRefresh {
			continue
		}
		next = time.Now().Add(archiveInterval)
		parts, omitted := r.encodeParts(heads)
		err := r.withStorageTimeout(ctx, func(ctx context.Context) error { return r.archive.SaveParts(ctx, parts) })
		r.archive.gap.Store(describeGap(omitted, err))
		saved = versions
		if err != nil {
			saved = nil
		}
	}
}

func describeGap(omitted []string, err error) *finding.Finding {
	const postpone = "restart the watchers only one at a time while a remote cluster is unreachable"
	var f finding.Finding
	switch {
	case err != nil:
		f = finding.New(finding.RecordsNotArchived, "the remote records are not stored: %w", err)
		f.Remedy = "fix this error. Until then, " + postpone
	case len(omitted) > 0:
		f = finding.New(finding.RecordsNotArchived, "the records of %s are too many to be stored", finding.JoinFirst(omitted))
		f.Remedy = postpone
	default:
		return nil
	}
	f.Severity = finding.Note
	return &f
}

// headsToArchive returns the heads of the remote clusters, those of the smallest parts first, and their versions.
func (r *Replica) headsToArchive() ([]*part.Head, map[string]archivedVersion) {
	heads := slices.DeleteFunc(r.store.Heads(), func(h *part.Head) bool { return h.Cluster == r.cluster || h.Retired })
	slices.SortStableFunc(heads, func(x, y *part.Head) int { return cmp.Compare(x.Bytes, y.Bytes) })
	versions := make(map[string]archivedVersion, len(heads))
	for _, h := range heads {
		versions[h.Cluster] = archivedVersion{h.Version(), string(h.Signed.KeyId)}
	}
	return heads, versions
}

// encodeParts returns the parts that fit into the archive, and the clusters of the others.
func (r *Replica) encodeParts(heads []*part.Head) (parts map[string][]byte, omitted []string) {
	parts, free := map[string][]byte{}, maxArchiveBytes
	for _, listed := range heads {
		h, p := r.store.Get(listed.Cluster)
		if h == nil {
			continue // forgotten meanwhile
		}
		var encoded []byte
		if len(omitted) == 0 && h.Bytes < uint64(free)*maxCompression/2 { // the next ones are larger
			encoded = encodePart(h, p)
		}
		if encoded == nil || len(encoded) > free {
			omitted = append(omitted, h.Cluster)
			continue
		}
		parts[h.Cluster] = encoded
		free -= len(encoded)
	}
	return parts, omitted
}

func encodePart(h *part.Head, p *part.Part) []byte {
	var out bytes.Buffer
	compressor := gzip.NewWriter(&out)
	compressor.ModTime = time.Now()
	err := p.Send(h, nil, func(m *wire.PullResponse) error {
		_, err := protodelim.MarshalTo(compressor, m)
		return err
	})
	if err != nil || compressor.Close() != nil {
		return nil
	}
	return out.Bytes()
}

// restoreArchive adds the archived parts of some clusters to the table. It returns false if the archive has to be read again.
func (r *Replica) restoreArchive(ctx context.Context, clusters []string) bool {
	if r.archive.Archive == nil {
		return true
	}
	var parts map[string][]byte
	err := r.withStorageTimeout(ctx, func(ctx context.Context) (err error) {
		parts, err = r.archive.LoadParts(ctx)
		return err
	})
	for _, cluster := range clusters {
		if parts[cluster] == nil || r.store.Head(cluster) != nil {
			continue
		}
		if err := r.restorePart(cluster, parts[cluster]); err != nil {
			r.log.Warn("stored records of an unreachable cluster are refused", "cluster", cluster, "error", err)
		} else {
			r.log.Warn("cluster is unreachable, serving its stored records", "cluster", cluster)
		}
	}
	return err == nil
}

func (r *Replica) restorePart(cluster string, encoded []byte) error {
	decompressor, err := gzip.NewReader(bytes.NewReader(encoded))
	if err != nil {
		return err
	}
	if time.Since(decompressor.ModTime) > r.config.Forget+archiveRefresh {
		return fmt.Errorf("they were stored at %s, and have expired", decompressor.ModTime.UTC().Format(time.RFC3339))
	}
	frames := bufio.NewReader(io.LimitReader(decompressor, maxArchiveBytes*maxCompression))
	h, p, err := r.store.Receive(part.Empty, func() (*wire.PullResponse, error) {
		m := &wire.PullResponse{}
		return m, protodelim.UnmarshalOptions{MaxSize: maxArchiveFrame}.UnmarshalFrom(frames, m)
	})
	if err != nil {
		return err
	}
	if h.Cluster != cluster {
		return fmt.Errorf("they are those of %s: %w", h.Cluster, part.ErrMalformed)
	}
	_, err = r.store.Adopt(h, p)
	return err
}
