package store

import (
	"errors"
	"fmt"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// This file classifies why received data is not in the table, for metrics and logs: it is invalid, conflicting or too
// large, or it is an omission, a valid record that the import rules leave out.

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

// Alarms are the reasons that network faults cannot cause: two processes publish as one cluster.
var Alarms = []string{"equivocation", "cloned"}

// reasons maps each metric label to its error.
var reasons = map[string]error{
	// Invalid data
	"malformed":  part.ErrMalformed,
	"clusterset": errForeign,
	"impostor":   part.ErrImpostor,
	"signature":  trust.ErrBadSignature,
	"root":       part.ErrRoot,
	"layout":     part.ErrLayout,

	// Conflicts
	"equivocation": ErrEquivocation,
	"cloned":       ErrCloned,
	"retired":      ErrRetired,

	// Limits
	"limit":    part.ErrTooLarge,
	"clusters": ErrTooMany,

	// Import rules
	"denied":    part.ErrDenied,
	"namespace": part.ErrNamespace,
	"quota":     part.ErrQuota,
	"aliases":   part.ErrAlias,
	"owner":     part.ErrOwner,
	"network":   part.ErrNetwork,
}

// Reason returns an error's metric label.
func Reason(err error) string {
	for reason, sentinel := range reasons {
		if errors.Is(err, sentinel) {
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

// reportOmission reports a record that is not in the table. It names the record only if its owner can fix the cause:
// a quota leaves out too many records to name them.
func (s *Store) reportOmission(cluster, key string, why error) {
	ownerCanFix := !isOmission(why) || errors.Is(why, part.ErrOwner)
	if ownerCanFix {
		why = fmt.Errorf("%s: %w", Truncate(key), why)
	}
	s.Refused(cluster, why)
}

// isOmission reports whether an error comes from the import rules, as opposed to invalid data.
func isOmission(err error) bool {
	var omission part.Omission
	return errors.As(err, &omission)
}
