package replica

import (
	"context"
	"encoding/base64"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// Access control state must survive a restart of all watchers: the ledger, retirements, and the member clusters that
// are not in the table. It is stored as lines of text:
//
//	v1
//	revoked …, invited …    see package ledger
//	retired HEAD            a wire.SignedHead in base64
//	member CLUSTER
//	tenure EPOCH INSTANCE   the local cluster's claim to its name, see store.Tenure
const (
	accessHeader  = "v1"
	retiredPrefix = "retired "
	memberPrefix  = "member "
	tenurePrefix  = "tenure "
	// maxRetiredBytes holds the latest 400 retirements or so. With the ledger, they fit into a ConfigMap.
	maxRetiredBytes = 448 << 10
	// memberGrace is how long a cluster that is not in the table stays a member after its watchers were last seen.
	memberGrace = 24 * time.Hour
)

// AccessStore persists revocations and retirements.
type AccessStore interface {
	// UpdateAccess calls update with the stored text, "" at first, and stores the result if it differs. It calls update
	// again if another watcher was faster.
	UpdateAccess(ctx context.Context, update func(stored string) string) error
}

// accessState belongs to the goroutine of runAccessSync, except for members.
type accessState struct {
	store    AccessStore // nil: nothing is stored
	restored bool
	saved    []string             // the lines as of the last write
	seen     map[string]time.Time // when each cluster that is not in the table was last a member of the pool
	members  atomic.Pointer[[]string]
}

// RestoreAccess loads the revocations and retirements, and keeps them in the store from then on. Call it after RememberIn, and
// before Run and any connection. If the store is unavailable, Run tries again, and peers supply them meanwhile.
func (r *Replica) RestoreAccess(ctx context.Context, store AccessStore) {
	r.access.store = store
	r.updateAccess(ctx)
}

// IsMember reports whether a cluster has joined the clusterset and is not retired. A valid certificate alone makes no member.
func (r *Replica) IsMember(cluster string) bool {
	if h := r.store.Head(cluster); h != nil {
		return !h.Retired
	}
	members := r.access.members.Load()
	return members != nil && slices.Contains(*members, cluster)
}

// runAccessSync persists access changes and sends them to agents, until ctx ends.
func (r *Replica) runAccessSync(ctx context.Context) {
	tick := time.Tick(pollInterval)
	r.updateAccess(ctx)
	for wake.Wait(ctx, tick) {
		r.updateAccess(ctx)
	}
}

func (r *Replica) updateAccess(ctx context.Context) {
	a := &r.access
	r.updateMembers()
	if a.store == nil || a.restored && slices.Equal(a.saved, r.accessLines()) {
		return
	}
	var lines []string
	err := r.withStorageTimeout(ctx, func(ctx context.Context) error {
		return a.store.UpdateAccess(ctx, func(stored string) string {
			unknown := r.mergeAccess(ctx, stored)
			r.updateMembers()
			lines = r.accessLines()
			return strings.Join(slices.Concat(lines, unknown), "\n")
		})
	})
	if err == nil {
		a.saved = lines
	}
}

// updateMembers finds the pool's clusters that are not in the table, and sends them to agents.
func (r *Replica) updateMembers() {
	a := &r.access
	for _, cluster := range r.exchange.PeerClusters() {
		if r.store.Head(cluster) == nil {
			a.seen[cluster] = time.Now()
		}
	}
	maps.DeleteFunc(a.seen, func(cluster string, at time.Time) bool {
		return cluster == r.cluster || r.store.Head(cluster) != nil || time.Since(at) > memberGrace
	})
	members := slices.Sorted(maps.Keys(a.seen))
	members = members[:min(len(members), r.store.Limits.Clusters)]
	a.members.Store(&members)
	r.stream.SetUnlisted(members)
}

// mergeAccess merges the stored state. It returns the lines of later versions, which must be preserved.
func (r *Replica) mergeAccess(ctx context.Context, stored string) (unknown []string) {
	a, ledger := &r.access, r.config.Identity.Ledger()
	var records, members, retired []string
	for line := range strings.Lines(stored) {
		line = strings.TrimSpace(line)
		switch kind, rest, _ := strings.Cut(line, " "); kind + " " {
		case " ", accessHeader + " ":
		case "revoked ", "invited ":
			records = append(records, line)
		case retiredPrefix:
			retired = append(retired, rest)
		case memberPrefix:
			members = append(members, rest)
		case tenurePrefix:
			r.name.RestoreTenure(parseTenure(rest))
		default:
			unknown = append(unknown, line)
		}
	}
	if !a.restored && r.memory != nil {
		known, _ := r.loadKnownClusters(ctx) // it has logged the error
		members = append(members, known...)
		if stored == "" {
			ledger.Excuse(known)
		}
	}
	for _, cluster := range members {
		if !a.restored {
			a.seen[cluster] = time.Now()
		}
	}
	a.restored = true
	if _, err := ledger.Add(records...); err != nil {
		r.dedupLog.Warn("stored revocation or invitation dropped", "error", err)
	}
	for _, text := range retired {
		// A retirement that a revoked key has signed is void, and one that was undone is old.
		head := &wire.SignedHead{}
		if encoded, err := base64.StdEncoding.DecodeString(text); err == nil && proto.Unmarshal(encoded, head) == nil {
			_, _, _ = r.store.Accept(&wire.Announcement{Head: head})
		}
	}
	return unknown
}

// accessLines returns what should be stored now.
func (r *Replica) accessLines() []string {
	lines := append([]string{accessHeader}, r.config.Identity.Ledger().Records()...)
	size := 0
	for _, h := range r.store.Retirements() {
		encoded, _ := proto.Marshal(h.Signed) // it has only bytes
		line := retiredPrefix + base64.StdEncoding.EncodeToString(encoded)
		if size += len(line); size > maxRetiredBytes {
			r.dedupLog.Warn("the oldest retirements are not stored: revoke the certificates of those clusters", "cluster", h.Cluster)
			break
		}
		lines = append(lines, line)
	}
	for _, cluster := range *r.access.members.Load() {
		lines = append(lines, memberPrefix+cluster)
	}
	if t := r.name.Tenure(); t.Since != 0 {
		lines = append(lines, fmt.Sprintf("%s%d %q", tenurePrefix, t.Since, t.Instance))
	}
	return lines
}

// parseTenure reads a line after its prefix. A damaged one is no claim: the cluster's head at any peer has it too.
func parseTenure(text string) (t store.Tenure) {
	if _, err := fmt.Sscanf(text, "%d %q", &t.Since, &t.Instance); err != nil || t.Since >= part.MaxEpoch {
		return store.Tenure{}
	}
	return t
}

// enforceRevocations ends what depends on a certificate as soon as it is revoked, until ctx ends. The transport and the
// tunnel close their own connections.
func (r *Replica) enforceRevocations(ctx context.Context) {
	ledger, logged := r.config.Identity.Ledger(), map[string]bool{}
	for generation := 0; ; {
		changed := r.config.Identity.Changed()
		if now := ledger.Generation(); now != generation {
			generation = now
			r.stream.NotifyAccess()
			r.exchange.Disconnect()
			for _, revocation := range ledger.Revocations() {
				if text := revocation.String(); !logged[text] {
					logged[text] = true
					r.log.Info("certificates revoked", "event", "revoked", "cluster", revocation.Cluster, "revocation", text)
				}
			}
		}
		if !wake.Wait(ctx, changed) {
			return
		}
	}
}
