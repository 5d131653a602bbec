package export

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
	"github.com/isthmus-dns/isthmus/internal/publish"
)

// This file builds the records of published hosts. entrance.go reads the kinds of objects that can have them, and claim.go
// merges the objects that share a name.

// The annotations of an Ingress, an HTTPRoute or a LoadBalancer Service. AnnotationPriority, AnnotationWeight and AnnotationCheck
// apply to their hosts too.
const (
	// AnnotationPublish: "true" for all its hosts in a published zone, or a list of NAME and NAME=HOST.
	AnnotationPublish = "isthmus.dev/publish"
	// AnnotationPublishAddresses: the addresses for visitors, instead of those in the object's status.
	AnnotationPublishAddresses = "isthmus.dev/publish-addresses"
)

// maxObjectHosts limits the names that one object publishes.
const maxObjectHosts = 256

// Why a host has no address, if its object says nothing more precise.
const (
	noListener   = "no Gateway has a working listener for it: check the route's parentRefs, and the status of their listeners"
	awaitAddress = "wait for its controller to write one into the status, or set annotation " + AnnotationPublishAddresses
)

// HostInput is the input of BuildHosts.
type HostInput struct {
	// Object is an *Ingress, a *Route or a *Service.
	Object metav1.Object
	// Backend returns a Service, or nil, with its slices and those that have its local Pods.
	Backend func(Object) (*corev1.Service, []*discoveryv1.EndpointSlice)
	// Gateway, ListenerSet and Balancers are as in Input.
	Gateway, ListenerSet func(Object) *Gateway
	Balancers            func(address string) []*corev1.Service
	// LastHosts are the Hosts of the object's previous result.
	LastHosts []*discovery.Host

	Cluster string
	Publish *publish.Config
	Opts    Options
}

// HostResult is the output of BuildHosts.
type HostResult struct {
	// Hosts have no Since. One without addresses only claims its name, and Problems say why.
	Hosts           []*discovery.Host
	Problems, Notes []finding.Finding

	claims map[string]*hostClaim // by the names of Hosts
}

// IsAdmitted reports whether the object has an address for a name, or only waits for one. A route must be accepted first.
func (r *HostResult) IsAdmitted(name string) bool {
	c := r.claims[name]
	return c != nil && c.admission == hostAdmitted
}

// WantsHosts reports whether an object has AnnotationPublish, or a misspelling of it.
func WantsHosts(object metav1.Object) bool {
	for key, value := range object.GetAnnotations() {
		if intendedKey(key) == AnnotationPublish && !strings.EqualFold(strings.TrimSpace(value), "false") {
			return object.GetDeletionTimestamp() == nil
		}
	}
	return false
}

// BuildHosts returns the records that an object asks for and the rules admit.
func BuildHosts(in HostInput) (out HostResult) {
	b := &hostBuilder{HostInput: in, annotations: in.Object.GetAnnotations()}
	if e, ok := b.readEntrance(); ok {
		b.entrance = e
		b.readSettings()
		out.claims = map[string]*hostClaim{}
		for _, name := range b.readNames() {
			if c := b.build(name); c != nil {
				out.Hosts = append(out.Hosts, c.Host)
				out.claims[c.Name] = c
			}
		}
	}
	for _, f := range b.problems {
		f.Code = finding.NotPublished
		out.Problems = append(out.Problems, f)
	}
	for _, f := range b.notes {
		f.Code, f.Severity = finding.NotPublished, finding.Note
		out.Notes = append(out.Notes, f)
	}
	return out
}

type hostBuilder struct {
	HostInput
	entrance
	report
	annotations      map[string]string
	priority, weight uint32
	check            *checkSpec // nil: the default. If it names a port, port has its number
	overrides        []netip.Addr
	hasOverride      bool
}

// hostName is a name in a zone, and the host that its visitors send.
type hostName struct{ name, host string }

func (b *hostBuilder) readSettings() {
	settings := &discovery.Service{Weight: 1}
	if text, isSet := b.annotations[AnnotationPriority]; isSet {
		readPriority(text, settings, &b.report)
	}
	if text, isSet := b.annotations[AnnotationWeight]; isSet {
		readWeight(text, settings, &b.report)
	}
	b.priority, b.weight = settings.FailoverSettings().Priority, settings.Weight
	if text, isSet := b.annotations[AnnotationCheck]; isSet && !strings.EqualFold(strings.TrimSpace(text), "none") {
		b.readCheck(text)
	}
	var text string
	text, b.hasOverride = b.annotations[AnnotationPublishAddresses]
	for _, element := range truncate(splitList(text), discovery.MaxHostAddresses) {
		if a, err := b.Opts.parseGatewayAddr(element); err != nil {
			b.problem("annotation %s: %v", word(AnnotationPublishAddresses), err)
		} else {
			b.overrides = append(b.overrides, a)
		}
	}
}

func (b *hostBuilder) readCheck(text string) {
	spec, err := parseCheck(text)
	if err != nil {
		b.problem("annotation %s is not used: %v", word(AnnotationCheck), err)
		return
	}

	isReached := b.speaksHTTP || len(b.route("").ports) > 0
	if spec.port != 0 || spec.portName != "" {
		spec.port = b.findPort(&spec)
		isReached = spec.port != 0
	}
	if !isReached {
		b.problem("annotation %s is not used, because visitors reach no such TCP port: name one that they do", word(AnnotationCheck))
		return
	}
	b.check = &spec
}

// readNames returns what AnnotationPublish asks for.
func (b *hostBuilder) readNames() (all []hostName) {
	text, isSet := b.annotations[AnnotationPublish]
	switch {
	case !isSet:
		b.problem("an annotation is misspelt, so nothing is published: write %s", AnnotationPublish)
		return nil
	case !b.Publish.IsOn():
		b.problem("annotation %s has no effect, because no zone is published: add one to publish.zones in the chart values or watcher.yaml", word(AnnotationPublish))
		return nil
	case strings.EqualFold(strings.TrimSpace(text), "true"):
		all = b.namesInZones()
	default:
		for _, element := range splitList(text) {
			if name, err := b.parseName(element); err != nil {
				b.problem("annotation %s: %v", word(AnnotationPublish), err)
			} else {
				all = append(all, name)
			}
			if len(all) > maxObjectHosts {
				break
			}
		}
	}
	if len(all) > maxObjectHosts {
		b.problem("only its first %d hosts are published: split it", maxObjectHosts)
	}
	all = truncate(all, maxObjectHosts)
	slices.SortStableFunc(all, func(x, y hostName) int { return cmp.Compare(x.name, y.name) })
	if len(all)+len(b.problems) == 0 {
		b.problem("annotation %s is empty: write true, or names", word(AnnotationPublish))
	}
	return slices.CompactFunc(all, func(x, y hostName) bool { return x.name == y.name })
}

func (b *hostBuilder) namesInZones() (all []hostName) {
	var outside []string
	for _, host := range b.hosts {
		if discovery.ValidHostPattern(host) == nil && b.Publish.ZoneOf(host) != nil {
			all = append(all, hostName{host, host})
		} else {
			outside = append(outside, fmt.Sprintf("%.80q", host))
		}
	}
	example := "NAME." + b.Publish.Zones[0].Name
	switch {
	case len(b.hosts) == 0:
		b.problem("it has no host name: set annotation %s to one, such as %s", word(AnnotationPublish), example)
	case len(all) == 0:
		b.problem("no published zone has %s: set annotation %s to %s=HOST, and make HOST a CNAME of that", finding.JoinFirst(outside), word(AnnotationPublish), example)
	case len(outside) > 0:
		b.note("hosts outside the published zones are left out: %s", finding.JoinFirst(outside))
	}
	return all
}

// parseName reads NAME or NAME=HOST.
func (b *hostBuilder) parseName(text string) (hostName, error) {
	normalize := func(s string) string { return strings.ToLower(strings.TrimSuffix(strings.TrimSpace(s), ".")) }
	name, host, isMapped := strings.Cut(text, "=")
	if !isMapped {
		host = name
	}
	n := hostName{normalize(name), normalize(host)}
	if cmp.Or(discovery.ValidHostPattern(n.name), discovery.ValidHostPattern(n.host)) != nil || !strings.Contains(n.name, ".") {
		return n, fmt.Errorf("%.80q is no host name: write true, NAME or NAME=HOST", text)
	}
	if b.route(n.host) == nil {
		return n, fmt.Errorf("it has no rule for %s: add one, or name one of its hosts with %s=HOST", n.host, n.name)
	}
	return n, nil
}

// build returns the object's claim to a name, or nil if the rules allow none.
func (b *hostBuilder) build(n hostName) *hostClaim {
	zone, err := b.Publish.Admit(n.name, b.Cluster, b.Object.GetNamespace())
	if err != nil {
		b.problem("%v", err)
		return nil
	}

	route := cmp.Or(b.route(n.host), &hostRoute{})
	h := &discovery.Host{
		Name: n.name, Namespace: b.Object.GetNamespace(), Object: b.kind + " " + b.Object.GetName(), ServerName: n.host,
		Priority: b.priority, Weight: b.weight,
	}
	c := &hostClaim{Host: h, hostRoute: *route, spec: b.check, speaksHTTP: b.speaksHTTP}
	h.Check, h.FollowsRedirect = c.chooseCheck(c.spec, nil)
	c.readiness = b.readReadiness(route.backends)
	c.readiness.writeRecord(h)

	if route.admission == hostAdmitted {
		err = b.addAddresses(h, zone, route)
	}
	switch {
	case err != nil:
		c.admission = hostRefused
		b.problem("%s is not published: %v", n.name, err)
	case route.admission == hostRefused:
		b.problem("%s is not published: %s", n.name, cmp.Or(route.problem, noListener))
	case !c.hasAddress():
		b.problem("%s has no address: %s", n.name, cmp.Or(route.problem, awaitAddress))
	}
	return c
}

// addAddresses returns an error if there are addresses, and the zone refuses all of them.
func (b *hostBuilder) addAddresses(h *discovery.Host, zone *publish.Zone, route *hostRoute) error {
	var r report
	var status []netip.Addr
	for _, g := range b.Opts.statusGateways("its status", discovery.GatewayIngress, route.addresses, &r) {
		status = append(status, g.Addresses...)
		if g.Hostname != "" && !b.hasOverride {
			h.Balancers = append(h.Balancers, g.Hostname)
		}
	}
	wanted, refusal := status, error(nil)
	if b.hasOverride {
		wanted = b.overrides
		h.Inner = sortedAddrs(status)
		refusal = errors.New("annotation " + AnnotationPublishAddresses + " has no valid address: correct it")
	} else if len(r.skipped) > 0 {
		refusal = fmt.Errorf("%w: give it a load balancer, or set annotation %s", r.skipped[0], AnnotationPublishAddresses)
	}
	for _, a := range wanted {
		err := zone.CheckAddress(a, b.Opts.AllowLoopback)
		if b.hasOverride && !zone.MayOverride(a) {
			err = fmt.Errorf("annotation %s may not name %s: add it to addressOverrides of the zone %s", AnnotationPublishAddresses, a, zone.Name)
		}
		if err == nil {
			h.Addresses = append(h.Addresses, a)
			continue
		}
		refusal = err
		b.note("an address is left out: %v", err)
	}
	slices.Sort(h.Balancers)
	h.Addresses = sortedAddrs(h.Addresses)
	h.Balancers = truncate(slices.Compact(h.Balancers), discovery.MaxHostAddresses)
	if len(h.Addresses)+len(h.Balancers) > 0 {
		return nil
	}
	b.notes = nil // the problem says the same
	return refusal
}

func sortedAddrs(all []netip.Addr) []netip.Addr {
	return truncate(slices.Compact(slices.SortedFunc(slices.Values(all), netip.Addr.Compare)), discovery.MaxHostAddresses)
}

// findPort returns the port that a check names, or 0. A Service's check may name a target port, as it does for an export.
func (b *hostBuilder) findPort(spec *checkSpec) uint16 {
	svc, isService := b.Object.(*corev1.Service)
	if !isService {
		return spec.port
	}
	for _, p := range svc.Spec.Ports {
		isNamed := spec.port == 0 && p.Name == spec.portName
		isNumbered := spec.port != 0 && slices.Contains([]int32{p.Port, p.TargetPort.IntVal}, int32(spec.port))
		if isTCP(&p) && (isNamed || isNumbered) {
			return uint16(p.Port)
		}
	}
	return 0
}
