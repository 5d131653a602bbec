package locality

import (
	"time"

	"github.com/isthmus-dns/isthmus/internal/model/liveness"
)

// Package liveness owns the rules for heartbeats. This file forwards its released names.

// Freshness classifies a cluster by the age of its last heartbeat.
type Freshness = liveness.Freshness

// The states of a cluster's record.
const (
	// Fresh clusters sent a heartbeat within SilentAfter.
	Fresh = liveness.Fresh
	// Silent clusters did not, and are demoted by one tier unless their Health keeps it.
	Silent = liveness.Silent
	// Frozen clusters went silent together with most others. They keep their tiers, and answers are marked as stale.
	Frozen = liveness.Frozen
)

const (
	// SilentAfter is three heartbeats.
	SilentAfter = liveness.SilentAfter
	// Together is the longest time between the first and the last cluster that fall silent for the same reason.
	Together = liveness.Together
)

// Judge returns the freshness of all remote clusters, from the age of each one's last heartbeat. cutOff reports that
// more than half of them fell silent together.
func Judge(since []time.Duration) (states []Freshness, cutOff bool) { return liveness.Judge(since) }
