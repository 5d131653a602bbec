package proxy

import (
	"errors"

	"github.com/prometheus/client_golang/prometheus"
)

// Results of isthmus_tunnel_calls_total.
const (
	resultOK          = "ok"          // both ends have ended it
	resultReset       = "reset"       // one end has broken it off, or has vanished
	resultLimit       = "limit"       // a limit was reached
	resultRefused     = "refused"     // no cluster accepted it, or the client's cluster may not use the service
	resultUnreachable = "unreachable" // the cluster, or the server in it, does not answer
	resultLost        = "lost"        // the cluster died before it answered
)

// Reasons of isthmus_tunnel_refused_total, beside those of package link.
const (
	refusedRate        = "rate"        // connections of one address that come too fast
	refusedConnections = "connections" // see Limits
	refusedService     = "service"
	refusedClient      = "client"
	refusedFiles       = "files" // the process has too many open files
	refusedPorts       = "ports" // no ephemeral port is free
)

// Reasons of isthmus_tunnel_datagrams_dropped_total.
const (
	dropQueue  = "queue"  // the client sends faster than the link carries
	dropClosed = "closed" // the flow ended, or no cluster accepted it
	dropSend   = "send"   // the kernel refused it
)

// Directions: connections of local clients go out, those to local servers come in.
const (
	directionOut   = "out"
	directionIn    = "in"
	directionPlain = "plain"
)

type metrics struct {
	calls   *prometheus.CounterVec
	open    *prometheus.GaugeVec
	bytes   *prometheus.CounterVec
	connect *prometheus.HistogramVec
	refused *prometheus.CounterVec
	links   *prometheus.GaugeVec

	dropped, evicted, ejections, partialEjections, failures *prometheus.CounterVec
	ejected                                                 *prometheus.GaugeVec
}

func newMetrics() *metrics {
	call := []string{"direction", "service", "cluster"}
	return &metrics{
		calls: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "isthmus_tunnel_calls_total",
			Help: "Connections and UDP flows that have ended. The direction is out, in or plain; the result is ok, reset, limit, refused, unreachable or lost.",
		}, append(call, "result")),
		failures: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "isthmus_tunnel_failures_total",
			Help: "Connections of local clients that reached no server, apart from denied ones. The result is limit, refused, unreachable or lost.",
		}, []string{"service", "result"}),
		open: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "isthmus_tunnel_calls",
			Help: "Open connections and UDP flows.",
		}, call),
		bytes: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "isthmus_tunnel_bytes_total",
			Help: "Bytes of connections, sent to and received from the remote cluster.",
		}, append(call, "way")),
		connect: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "isthmus_tunnel_connect_seconds",
			Help:    "Time from a client's connection until a server of the cluster has accepted it.",
			Buckets: []float64{.001, .005, .02, .05, .1, .2, .5, 1, 3},
		}, []string{"service", "cluster"}),
		refused: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "isthmus_tunnel_refused_total",
			Help: "Links and connections that were refused because of their handshake or a limit, by reason.",
		}, []string{"reason"}),
		links: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "isthmus_tunnel_links",
			Help: "Open TLS connections between this tunnel and those of remote clusters.",
		}, []string{"direction", "cluster"}),
		dropped: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "isthmus_tunnel_datagrams_dropped_total",
			Help: "UDP datagrams that the tunnel has dropped, by reason: queue, closed or send.",
		}, []string{"service", "reason"}),
		evicted: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "isthmus_tunnel_evicted_total",
			Help: "UDP flows and stalled connections that were closed to make room for others, by limit: flows, stalled or memory.",
		}, []string{"limit"}),
		ejections: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "isthmus_tunnel_ejections_total",
			Help: "Times that a cluster was ejected for a port of a service, because its servers kept failing.",
		}, []string{"service", "cluster"}),
		partialEjections: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "isthmus_tunnel_partial_ejections_total",
			Help: "Times that less than a whole cluster was ejected for a port of a service. The scope is server, path or client.",
		}, []string{"service", "cluster", "scope"}),
		ejected: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "isthmus_tunnel_ejected_ports",
			Help: "Ports of a service for which a cluster is ejected now.",
		}, []string{"service", "cluster"}),
	}
}

func (m *metrics) register(r prometheus.Registerer, buffered func() int) error {
	if r == nil {
		return nil
	}
	memory := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "isthmus_tunnel_buffered_bytes",
		Help: "Bytes of connections that wait for a receiver or a link. Beyond 720 MiB, those who hold the most have connections reset.",
	}, func() float64 { return float64(buffered()) })
	var errs []error
	for _, c := range []prometheus.Collector{
		m.calls, m.failures, m.open, m.bytes, m.connect, m.refused, m.links, m.dropped, m.evicted, m.ejections, m.partialEjections, m.ejected, memory,
	} {
		errs = append(errs, r.Register(c))
	}
	return errors.Join(errs...)
}

// countUnserved counts a local client's connection that no server has accepted. A denial is no failure, nor is a client that gives up.
func (m *metrics) countUnserved(service, result string, denied bool) {
	m.calls.WithLabelValues(directionOut, service, "", result).Inc()
	if !denied && result != resultReset {
		m.failures.WithLabelValues(service, result).Inc()
	}
}

// begin counts a connection as open, until ended is called.
func (m *metrics) begin(direction, service, cluster string) (ended func(clean bool)) {
	open := m.open.WithLabelValues(direction, service, cluster)
	open.Inc()
	return func(clean bool) {
		result := resultOK
		if !clean {
			result = resultReset
		}
		m.calls.WithLabelValues(direction, service, cluster, result).Inc()
		open.Dec()
	}
}

func (m *metrics) bytesOf(direction, service, cluster string) (sent, received prometheus.Counter) {
	return m.bytes.WithLabelValues(direction, service, cluster, "sent"), m.bytes.WithLabelValues(direction, service, cluster, "received")
}

// dropper returns a function that counts a dropped datagram.
func (m *metrics) dropper(service, reason string) func() {
	return func() { m.dropped.WithLabelValues(service, reason).Inc() }
}
