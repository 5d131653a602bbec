package kube

import (
	"cmp"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/cache"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/internal/finding"
	"github.com/isthmus-dns/isthmus/internal/httprule"
)

const (
	// rulesResync is how soon rules follow a service that opts in, or an alias that moves. Both may happen in a remote cluster.
	rulesResync = time.Second
	// maxNamespaceRules bounds the encoded rules of one namespace, and maxSpec one object before it is converted, in bytes.
	maxNamespaceRules, maxSpec = httprule.MaxBytes / 8, 64 << 10
)

// rulesItem is the queue item for all VirtualServices. No object's name has a colon.
var rulesItem = cache.ObjectName{Name: "virtualservice:"}

// RequestRouting receives the rules of VirtualServices. Its methods must not block.
type RequestRouting interface {
	// PerRequest reports whether a service has opted in.
	PerRequest(service discovery.Key) bool
	// SetRequestRules is called when [discovery.Viewer.RequestRules] change.
	SetRequestRules(encoded string)
}

// virtualService is a VirtualService as it is cached: converted, and without its spec.
type virtualService struct {
	metav1.ObjectMeta `json:"metadata"`
	Spec              map[string]any `json:"spec"`
	Converted         convertedRules `json:"-"`
}

type convertedRules struct {
	hosts    []httprule.Host // an alias has no Service yet
	bytes    int             // of one of them
	problems []finding.Finding
}

// UnmarshalJSON keeps the converter of unstructured objects away from the fields, whatever keys a manifest has.
func (*convertedRules) UnmarshalJSON([]byte) error { return nil }

func (v *virtualService) convert(zones []string) {
	if len(zones) == 0 {
		zones = []string{export.DefaultZone}
	}
	spec := httprule.VirtualService{Namespace: v.Namespace, Zones: append(slices.Clip(zones), "svc.clusterset.local"), Spec: v.Spec}
	base := httprule.Host{By: "VirtualService " + v.Namespace + "/" + v.Name}
	if text, _ := json.Marshal(v.Spec); len(text) > maxSpec {
		v.Converted.problems = finding.FromTexts(finding.RuleTooLarge, "not used: spec is larger than 64 KiB: remove some rules")
	} else {
		base.Rules, v.Converted.problems = spec.Rules()
	}
	v.Spec, v.Converted.bytes = nil, len(httprule.Encode([]httprule.Host{base}))+len(`,"Alias":""`)
	names := slices.Compact(slices.Sorted(slices.Values(spec.Hosts())))
	for _, name := range names[:min(len(names), discovery.MaxAliases)] {
		host := base
		if d, ok := spec.ParseHost(name); ok && d.Cluster == "" {
			host.Service = d.Service
		}
		host.Alias = name
		v.Converted.hosts = append(v.Converted.hosts, host)
	}
}

// ruleState is what syncRequestRules did last.
type ruleState struct {
	hosts    []httprule.Host
	reported map[cache.ObjectName]string // the Event of each object
	resync   *time.Timer
}

// syncRequestRules passes on the rules for the services that have opted in, and reports their problems. Other VirtualServices are Istio's.
func (w *controller) syncRequestRules() {
	all := filterByType[*virtualService](w.kinds.virtualServices.List())
	slices.SortFunc(all, func(x, y *virtualService) int {
		return cmp.Or(x.CreationTimestamp.Compare(y.CreationTimestamp.Time), cmp.Compare(x.Namespace, y.Namespace), cmp.Compare(x.Name, y.Name))
	})
	accepted, before := acceptedRules{bytes: map[string]int{}, owners: map[[2]string]string{}}, w.rules
	w.rules.reported = map[cache.ObjectName]string{}
	for _, v := range all {
		var problems, notes []finding.Finding
		used := false
		for _, host := range v.Converted.hosts {
			host = w.resolveHost(host)
			switch namespace, _ := discovery.Key(host.Service).Split(); {
			case host.Service == "" || v.DeletionTimestamp != nil:
			case namespace != v.Namespace:
				notes = finding.FromTexts(finding.RuleUnused, "not used: rules for names of namespace "+namespace+" must be in that namespace")
			case w.source.cfg.Requests != nil && !w.source.cfg.Requests.PerRequest(discovery.Key(host.Service)):
				notes = finding.FromTexts(finding.RuleUnused, "not used for "+host.Service+": export it with an HTTP port and "+export.AnnotationBalance+"=request")
			default:
				used, problems = true, slices.Concat(problems, accepted.add(v, host), w.checkDestinations(host))
			}
		}
		if used {
			problems = append(problems, v.Converted.problems...)
		}
		w.reportRules(v, problems, notes, before.reported)
	}
	for key := range before.reported {
		if _, exists := w.rules.reported[key]; !exists {
			w.logRuleFindings(key, nil, nil)
		}
	}
	if w.source.cfg.Requests == nil {
		return
	}
	if w.rules.hosts = accepted.hosts; !isClosed(w.synced) || !reflect.DeepEqual(before.hosts, accepted.hosts) {
		w.source.cfg.Requests.SetRequestRules(httprule.Encode(accepted.hosts))
	}
	if before.resync != nil {
		before.resync.Stop()
	}
	if len(all) > 0 {
		w.rules.resync = time.AfterFunc(rulesResync, func() { w.queue.Add(rulesItem) })
	}
}

// checkDestinations reports the destinations that no cluster exports. Their requests go to the rule's other destinations, or fail.
func (w *controller) checkDestinations(host httprule.Host) []finding.Finding {
	table := w.source.cfg.Table
	if table == nil || !table.Complete() || w.local == nil {
		return nil
	}
	var missing []string
	for _, rule := range host.Rules {
		for _, d := range rule.Route {
			name := cmp.Or(d.Service, host.Service)
			if d.Local {
				d.Cluster = w.local.Name
			}
			if e := table.Lookup(discovery.Key(name)); e != nil && slices.ContainsFunc(e.Candidates, func(c discovery.Candidate) bool {
				return (d.Cluster == "" || d.Cluster == c.Cluster) && (d.Port == 0 || slices.ContainsFunc(c.Service.Ports, func(p discovery.Port) bool { return p.Port == d.Port }))
			}) {
				continue
			}
			if d.Port != 0 {
				name = fmt.Sprintf("port %d of %s", d.Port, name)
			}
			if d.Cluster != "" {
				name += " in " + d.Cluster
			}
			missing = append(missing, name)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	slices.Sort(missing)
	return finding.FromTexts(finding.RuleNoDestination, "destinations that are not exported get no requests: "+finding.JoinFirst(slices.Compact(missing))+": export them, or correct the route")
}

// resolveHost finds the service of a name. As in DNS, a service's own name comes before an alias.
func (w *controller) resolveHost(host httprule.Host) httprule.Host {
	if table := w.source.cfg.Table; table != nil && table.Lookup(discovery.Key(host.Service)) == nil {
		if e := table.Alias(host.Alias); e != nil {
			host.Service = string(e.Key)
			return host
		}
	}
	host.Alias = ""
	return host
}

type acceptedRules struct {
	hosts  []httprule.Host
	owners map[[2]string]string // by service and alias
	bytes  map[string]int       // by namespace; "" has the sum
}

// add accepts the rules for a host, or returns why not.
func (a *acceptedRules) add(v *virtualService, host httprule.Host) []finding.Finding {
	name, size := [2]string{host.Service, host.Alias}, v.Converted.bytes+len(host.Service)+len(host.Alias)
	switch owner := a.owners[name]; {
	case owner == host.By:
	case owner != "":
		return finding.FromTexts(finding.RuleConflict, "not used: "+owner+" is older and for the same host")
	case a.bytes[v.Namespace]+size > maxNamespaceRules || a.bytes[""]+size > httprule.MaxBytes:
		return finding.FromTexts(finding.RuleTooLarge, fmt.Sprintf("not used: rules may take %d KiB in a namespace and %d KiB in the cluster: remove some", maxNamespaceRules>>10, httprule.MaxBytes>>10))
	default:
		a.hosts, a.owners[name] = append(a.hosts, host), host.By
		a.bytes[v.Namespace] += size
		a.bytes[""] += size
	}
	return nil
}

func (w *controller) logRuleFindings(at cache.ObjectName, problems, notes []finding.Finding) {
	key := cache.NewObjectName(at.Namespace, rulesItem.Name+at.Name)
	w.logFindings(virtualServiceProblems, key, at.Name, problems)
	w.logFindings(virtualServiceNotes, key, at.Name, notes)
}

// reportRules logs the findings about an object. The leader also writes an Event when they change.
func (w *controller) reportRules(v *virtualService, problems, notes []finding.Finding, reported map[cache.ObjectName]string) {
	key := cache.NewObjectName(v.Namespace, v.Name)
	w.logRuleFindings(key, problems, notes)
	if w.rules.reported[key] = ""; w.events == nil {
		return
	}
	text, eventType, reason := strings.Join(finding.Texts(slices.Concat(problems, notes)), "; "), corev1.EventTypeNormal, "RuleNote"
	if len(problems) > 0 {
		eventType, reason = corev1.EventTypeWarning, "RuleProblem"
	}
	if w.rules.reported[key] = text; text != reported[key] {
		ref := &corev1.ObjectReference{APIVersion: export.IstioGroup + "/v1", Kind: "VirtualService", Namespace: v.Namespace, Name: v.Name, UID: v.UID}
		w.events.Event(ref, eventType, reason, cmp.Or(strings.ToValidUTF8(text[:min(len(text), 1024)], ""), "earlier Events no longer apply"))
	}
}
