package store

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/isthmus-dns/isthmus/gossip/part"
)

// LogRefusal logs why a cluster's data was refused, or left out of the table by the import rules.
func LogRefusal(log *slog.Logger, cluster string, err error) {
	if isOmission(err) {
		log.Info("record left out", "event", "refused", "cluster", Truncate(cluster), "reason", err)
		return
	}
	log.Warn("record refused", "event", "refused", "cluster", Truncate(cluster), "error", err)
}

// Truncate bounds untrusted text for logs.
func Truncate(s string) string {
	if len(s) > 80 {
		return s[:80] + "…"
	}
	return s
}

// loggedHashBytes is how many bytes of a hash are enough to see a difference.
const loggedHashBytes = 8

// maxLoggedKeys bounds a line. Parts have up to 200,000 keys.
const maxLoggedKeys = 2000

// logCommit logs a new version at the debug level. From these lines, a reader can tell which record each watcher and
// agent had at any time.
func logCommit(log *slog.Logger, h *part.Head, from, to *part.Part) {
	if !log.Enabled(context.Background(), slog.LevelDebug) {
		return // comparing parts is not free
	}

	changed, removed := part.Diff(from, to)
	keys := make([]string, 0, len(changed))
	for _, it := range changed {
		sum := sha256.Sum256(it.Value)
		keys = append(keys, it.Key+"@"+hex.EncodeToString(sum[:loggedHashBytes]))
	}

	log.Debug("part committed", "cluster", h.Cluster, "uid", Truncate(h.Uid), "epoch", h.Epoch, "seq", h.Seq,
		"root", hex.EncodeToString(h.Root[:loggedHashBytes]), "items", to.Items,
		"changed", formatKeys(keys), "removed", formatKeys(removed))
}

// formatKeys returns the first keys by name, and how many more there are.
func formatKeys(keys []string) string {
	slices.Sort(keys)
	if more := len(keys) - maxLoggedKeys; more > 0 {
		keys = append(keys[:maxLoggedKeys:maxLoggedKeys], fmt.Sprintf("+%d", more))
	}
	return strings.Join(keys, " ")
}

// logRetirement logs that a cluster was retired, or may come back.
func logRetirement(log *slog.Logger, h, previous *part.Head) {
	switch {
	case previous == nil || previous.Retired == h.Retired:
	case h.Retired:
		log.Warn("cluster was retired, its services are gone",
			"event", "cluster-retired", "cluster", h.Cluster, "uid", Truncate(h.Uid), "epoch", h.Epoch)
	default:
		log.Info("cluster is not retired any more",
			"event", "cluster-back", "cluster", h.Cluster, "uid", Truncate(h.Uid), "epoch", h.Epoch)
	}
}

// logJoin logs a new remote cluster. It logs nothing until the table is loaded, because all clusters are new at
// startup.
func (s *Store) logJoin(h, previous *part.Head) {
	if previous == nil && !h.Retired && s.Table.Loaded() && !s.isLocal(h.Cluster) {
		s.Log.Info("cluster joined", "event", "cluster-joined", "cluster", h.Cluster, "uid", Truncate(h.Uid))
	}
}
