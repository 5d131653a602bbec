// Package failover lets remote clusters serve the ordinary name of a Service that has the annotation isthmus.dev/import.
//
// Such a Service gets an EndpointSlice for each IP family, which lists the Pods of the local tunnel while it is needed. On standby the
// slice is empty. It exists anyway, so that a missing permission shows before an outage, and the last valid annotation survives a restart.
//
// The inputs are the local objects, the routing decisions, and the ports of discovery/virtual. The outputs are the desired slices, which
// discovery/kube writes, Events and a [Status] for each Service.
package failover

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/discovery/virtual"
)

// Setting marks the slices. The ClusterRole isthmus-import permits and owns them.
const Setting = "import"

const (
	// drainTime is how long the tunnel stays listed as terminating after a failback. kube-proxy keeps open connections anyway, but
	// eBPF data planes may close those to a removed endpoint.
	drainTime = 5 * time.Minute
	// removalDelay is how long a slice outlives its use. Without it the tunnel dials the ClusterIP, which must no longer route back.
	removalDelay = 3 * time.Second
	// eventRate and eventBurst are per second. client-go drops Events if more than 1,000 wait.
	eventRate, eventBurst = 20, 100
)

// Source has the local cluster's objects. A [kube.Source] is one.
type Source interface {
	Importers() []*corev1.Service
	Slices(service discovery.Key) []*discoveryv1.EndpointSlice
	LookAt(service discovery.Key)
	LookAtAll()
	Outdated() []kube.Outdated
	Event(service discovery.Key, eventType, reason, message string) (leads bool)
}

// Options are the settings in watcher.yaml.
type Options struct {
	Cilium           bool
	ExternalServices []string // NAMESPACE/NAME patterns
}

// Controller keeps the state of all importing Services. Set its fields before the first Update.
type Controller struct {
	Source  Source
	Cluster string
	Table   *discovery.Table
	Decider *answer.Decider

	importers atomic.Pointer[map[discovery.Key]*importer] // nil before the first Update
	events    *rate.Limiter
}

// importer is the state of one Service. It is immutable once Update has stored it.
type importer struct {
	plan        plan
	problem     string
	hasSelector bool
	// unknown is a value that names no export, and hint the explanation, which takes a scan of the table.
	unknown, hint string
	lastActive    time.Time // when its slices last had a ready endpoint
	status        Status
	state, fault  announcement
}

// round has the inputs of one Update.
type round struct {
	*Controller
	options Options
	ips     virtual.IPs
	tunnel  map[discoveryv1.AddressType][]discoveryv1.Endpoint
	keys    map[discovery.Key]bool // the result
}

// Update plans the slices of all Services, given those of the tunnel. It returns the keys for which the tunnel has to listen. One
// goroutine calls it, at least once a second.
func (c *Controller) Update(o Options, ips virtual.IPs, tunnel []*discoveryv1.EndpointSlice) map[discovery.Key]bool {
	r := round{c, o, ips, tunnelEndpoints(tunnel), map[discovery.Key]bool{}}
	before, now := c.current(), map[discovery.Key]*importer{}
	unwritten := map[discovery.Key]string{}
	for _, outdated := range c.Source.Outdated() {
		if outdated.Setting == Setting && outdated.Problem != "" {
			unwritten[outdated.Service] = fmt.Sprintf("its EndpointSlice cannot be written: %.800s", cmp.Or(outdated.Remedy, outdated.Problem))
		}
	}
	for _, svc := range c.Source.Importers() {
		value, set := export.ImportValue(svc, o.Cilium)
		if value = normalize(value); !set || value == valueFalse || svc.DeletionTimestamp != nil {
			continue
		}
		key := discovery.MakeKey(svc.Namespace, svc.Name)
		now[key] = r.next(svc, value, *cmp.Or(before[key], &importer{}))
		now[key].problem = cmp.Or(now[key].problem, unwritten[key])
		if ips.Known() {
			c.announce(key, now[key])
		}
	}
	for key, was := range before {
		if now[key] != nil {
			continue
		}
		leaving := &importer{plan: plan{families: was.plan.families}, lastActive: was.lastActive}
		if observe(c.Source.Slices(key)).tunnel > 0 {
			leaving.lastActive = time.Now()
		}
		if time.Since(leaving.lastActive) < removalDelay {
			now[key] = leaving
		}
	}
	c.importers.Store(&now)
	for key, is := range now {
		if was := before[key]; was == nil || !reflect.DeepEqual(&was.plan, &is.plan) {
			c.Source.LookAt(key)
		}
	}
	if before == nil { // slices whose Service or annotation went while no watcher ran
		c.Source.LookAtAll()
	}
	for key := range before {
		if now[key] == nil {
			c.Source.LookAt(key)
		}
	}
	return r.keys
}

func (c *Controller) current() map[discovery.Key]*importer {
	if all := c.importers.Load(); all != nil {
		return *all
	}
	return nil
}

// next returns the state of a Service that follows im.
func (r *round) next(svc *corev1.Service, value string, im importer) *importer {
	key := discovery.MakeKey(svc.Namespace, svc.Name)
	seen := observe(r.Source.Slices(key))
	if seen.tunnel > 0 || seen.listed && im.lastActive.IsZero() {
		im.lastActive = time.Now()
	}
	im.plan, im.hasSelector = plan{}, len(svc.Spec.Selector) > 0
	var chosen request
	var clusters []string
	if im.problem = r.refusal(svc, r.options); im.problem == "" {
		chosen = r.choose(key, value, seen, &im)
	}
	if chosen.key != "" {
		var problem string
		var failsChecks bool
		clusters, failsChecks = r.servingClusters(chosen, seen.local > 0)
		// Failed checks do not end a failover: the tunnel's links may work, and it refuses by itself if they do not.
		im.plan, problem = r.planSlices(svc, chosen, seen, len(clusters) > 0 || failsChecks && seen.tunnel > 0 && seen.local == 0)
		im.plan.draining, im.problem = time.Since(im.lastActive) < drainTime, cmp.Or(im.problem, problem)
	} else if time.Since(im.lastActive) < removalDelay {
		im.plan.families = svc.Spec.IPFamilies
	}
	im.status = r.describe(key, chosen, seen, clusters)
	return &im
}

// choose returns the request to follow. The previous one stays while the value is invalid, or the tunnel does not listen for it yet.
func (r *round) choose(key discovery.Key, value string, seen observation, im *importer) request {
	wanted, previous := parseRequest(key, value), parseRequest(key, seen.value)
	for _, q := range []request{wanted, previous} {
		if q.key != "" {
			r.keys[q.key] = true
		}
	}
	switch e := r.Decider.Behind(wanted.key); {
	case !r.ips.Known():
		return previous
	case wanted.key != key && e == nil:
		if namespace, _ := key.Split(); im.hint == "" || im.unknown != value {
			im.unknown, im.hint = value, explainUnknown(r.Table, namespace, value)
		}
		if im.problem = im.hint; previous.key != "" && previous != wanted {
			im.problem += fmt.Sprintf(" (%q still applies)", previous.value)
		}
		return previous
	case e != nil && len(e.Candidates) > 0 && !r.ips.IsListening(wanted.key):
		im.problem = "no virtual IP routes it to the tunnel: enable the tunnel in both clusters, and check `isthmus status`, import.virtualIPs and import.maxVirtualIPs"
		return cmp.Or(previous, wanted)
	}
	return wanted
}

// servingClusters returns the healthy clusters that the tunnel prefers for a request. Drained ones count only without local Pods.
// failsChecks says that it would try one that fails its health checks.
func (r *round) servingClusters(q request, hasPods bool) (clusters []string, failsChecks bool) {
	e := r.Decider.Behind(q.key)
	if e == nil {
		return nil, false
	}
	if q.key == q.service && e.Candidate(r.Cluster) != nil { // with `virtualIPs: always`
		isLocal := func(c discovery.Candidate) bool { return c.Cluster == r.Cluster }
		e = &discovery.Entry{Key: e.Key, Candidates: slices.DeleteFunc(slices.Clone(e.Candidates), isLocal)}
	}
	d := r.Decider.Decide(e)
	for i, c := range e.Candidates {
		drained := c.Service.Drained || r.Decider.Paths().Record(c.Cluster).Drained
		switch v := d.All.Verdicts[i]; {
		case !v.In || c.Service.Ready() == 0 || drained && hasPods && q.value == valueAlways:
		case v.Reason.FailsChecks():
			failsChecks = true
		default:
			clusters = append(clusters, c.Cluster)
		}
	}
	return clusters, failsChecks
}
