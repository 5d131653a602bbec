package store

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// Errors about received data. Each has a metric label.
var (
	errForeign      = errors.New("head belongs to another clusterset")
	ErrTooMany      = errors.New("clusterset has more clusters than the limits allow")
	ErrEquivocation = errors.New("same version with different content")
	ErrCloned       = errors.New("cluster name is taken by a cluster with another uid")
	ErrRetired      = errors.New("cluster is retired")
)

// ErrDeposed means that another watcher of the local cluster has taken a higher epoch.
var ErrDeposed = errors.New("another watcher publishes under a higher epoch")

// LogRefusal logs what was not taken from a cluster, or is left out of its part.
func LogRefusal(log *slog.Logger, cluster string, err error) {
	if omission := part.Omission(""); errors.As(err, &omission) {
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

// Alarms are the reasons that network faults cannot cause: two processes publish as one cluster.
var Alarms = []string{"equivocation", "cloned"}

// reasons are the metric labels of errors.
var reasons = map[string]error{
	"malformed": part.ErrMalformed, "clusterset": errForeign, "impostor": part.ErrImpostor,
	"limit": part.ErrTooLarge, "clusters": ErrTooMany, "equivocation": ErrEquivocation,
	"cloned": ErrCloned, "root": part.ErrRoot, "layout": part.ErrLayout, "retired": ErrRetired,
	"denied": part.ErrDenied, "namespace": part.ErrNamespace, "quota": part.ErrQuota, "aliases": part.ErrAlias,
	"owner": part.ErrOwner, "network": part.ErrNetwork,
	"signature": trust.ErrBadSignature,
}

// Reason returns an error's metric label.
func Reason(err error) string {
	for reason, is := range reasons {
		if errors.Is(err, is) {
			return reason
		}
	}
	if refused, ok := errors.AsType[*trust.RefusedError](err); ok {
		return string(refused.Reason)
	}
	return otherReason
}

// otherReason is the label of records that do not decode, and of errors that are no refusals.
const otherReason = "record"

// IsRefusal distinguishes invalid data from a connection error.
func IsRefusal(err error) bool { return Reason(err) != otherReason }

// At the debug level, watchers and agents log each version when it becomes current. So the log tells what a name was at
// any time, here and elsewhere.

// loggedSum is how many bytes of a hash are enough to see a difference.
const loggedSum = 8

// maxLoggedKeys bounds a line. Parts have up to 200,000 keys.
const maxLoggedKeys = 2000

// logCommit logs how a part has changed.
func logCommit(log *slog.Logger, h *part.Head, from, to *part.Part) {
	if !log.Enabled(context.Background(), slog.LevelDebug) {
		return // comparing parts is not free
	}
	changed, removed := part.Diff(from, to)
	keys := make([]string, 0, len(changed))
	for _, it := range changed {
		sum := sha256.Sum256(it.Value)
		keys = append(keys, it.Key+"@"+hex.EncodeToString(sum[:loggedSum]))
	}
	log.Debug("part committed", "cluster", h.Cluster, "uid", Truncate(h.Uid), "epoch", h.Epoch, "seq", h.Seq,
		"root", hex.EncodeToString(h.Root[:loggedSum]), "items", to.Items, "changed", formatKeys(keys), "removed", formatKeys(removed))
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
func logRetirement(log *slog.Logger, h, was *part.Head) {
	switch {
	case was == nil || was.Retired == h.Retired:
	case h.Retired:
		log.Warn("cluster was retired, its services are gone", "event", "cluster-retired", "cluster", h.Cluster, "uid", Truncate(h.Uid), "epoch", h.Epoch)
	default:
		log.Info("cluster is not retired any more", "event", "cluster-back", "cluster", h.Cluster, "uid", Truncate(h.Uid), "epoch", h.Epoch)
	}
}
