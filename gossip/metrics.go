package gossip

import (
	"errors"

	"github.com/prometheus/client_golang/prometheus"
)

// Reasons of isthmus_gossip_dropped_total.
const (
	dropQueueFull   = "queue_full"   // the Handler cannot keep up
	dropUnknownPeer = "unknown_peer" // memberlist replied to a non-member
	dropTransport   = "transport"    // the transport could not take the packet
	dropRate        = "rate"         // a cluster exceeded its rate limit
)

type metrics struct {
	received                prometheus.Counter
	dropped, refused, joins *prometheus.CounterVec
}

// newMetrics registers the pool's metrics, unless the registerer is nil.
func newMetrics(r prometheus.Registerer, members func() []Member) (*metrics, error) {
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	}

	received := counter("isthmus_gossip_messages_received_total", "Gossip messages received, including duplicates.")
	m := &metrics{
		received: received.WithLabelValues(),
		dropped: counter("isthmus_gossip_dropped_total",
			"Gossip messages and packets dropped, by reason (queue_full, unknown_peer, transport, or rate if a cluster sends too many).",
			"reason"),
		refused: counter("isthmus_gossip_refused_total",
			"Packets, streams and members refused before memberlist saw them, by reason.", "reason"),
		joins: counter("isthmus_gossip_joins_total",
			"Attempts to join through a seed or a lost member, by result (ok, error).", "result"),
	}
	if r == nil {
		return m, nil
	}

	alive := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "isthmus_gossip_members",
		Help: "Members of the pool that are believed alive, this one included.",
	}, func() float64 { return float64(len(members())) })
	return m, errors.Join(
		r.Register(alive), r.Register(received), r.Register(m.dropped), r.Register(m.refused), r.Register(m.joins))
}
