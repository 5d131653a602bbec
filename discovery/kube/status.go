package kube

import (
	"cmp"
	"context"
	"log/slog"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/cache"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/internal/finding"
)

// exportStatus is the export result of a declared Service, as reported to its owner.
type exportStatus struct {
	exported bool
	reason   string // why not, one of export's reasons
	problems string // sentences, separated by "; "
	notes    string // the same for what is harmless
	access   discovery.Access
	security string // whether the path is encrypted
}

func (w *controller) newStatus(r *export.Result) *exportStatus {
	v := &exportStatus{exported: r.Service != nil, reason: r.Reason, problems: strings.Join(r.Problems, "; "), notes: strings.Join(r.Notes, "; "), access: r.Access}
	if v.exported {
		v.security = encryption(r.Service, w.options.SharesNetwork)
	}
	return v
}

// encryption says whether Isthmus encrypts the traffic from remote clusters to a service. Without any endpoint it is not known
// yet whether a shared network will be used, so the text assumes that it will.
func encryption(s *discovery.Service, sharesNetwork bool) string {
	switch {
	case !s.Tunnel:
		return "not encrypted by Isthmus"
	case sharesNetwork && (len(s.Endpoints) > 0 || s.Total() == 0):
		return "encrypted in the tunnel, but not encrypted from clusters on the same network, which connect directly to its endpoints"
	}
	return "encrypted"
}

// serviceEvent is the content of a Kubernetes Event.
type serviceEvent struct{ eventType, reason, message string }

// exportedEvent returns the Event for a reachable Service.
func (v *exportStatus) exportedEvent() serviceEvent {
	text, security := "reachable from other clusters", "; "+v.security
	if v.access.Note != "" { // a long list of clients must not displace the end
		text += "; " + v.access.Note[:min(len(v.access.Note), maxEventText-len(text)-len(security)-2)]
	}
	return serviceEvent{corev1.EventTypeNormal, "Exported", text + security}
}

// noteEvent returns the Event with the informational findings.
func (v *exportStatus) noteEvent() serviceEvent {
	return serviceEvent{corev1.EventTypeNormal, "ExportNote", v.notes}
}

// statusEvents returns the Events for a Service. The first is about its reachability, so that each change of that produces a new Event.
func statusEvents(v *exportStatus, conflict, joined string) []serviceEvent {
	out := []serviceEvent{v.exportedEvent()}
	switch {
	case !v.exported:
		out[0] = serviceEvent{corev1.EventTypeWarning, "NotExported", "not exported: " + v.reason}
	case v.access.Code == finding.NoEndpoint:
		out[0] = serviceEvent{corev1.EventTypeWarning, "NoEndpoint", v.access.String()}
	case v.access.Problem != "":
		out[0] = serviceEvent{corev1.EventTypeWarning, "NoGateway", v.access.String()}
	}
	if v.problems != "" {
		out = append(out, serviceEvent{corev1.EventTypeWarning, "ExportProblem", v.problems})
	}
	if v.notes != "" {
		out = append(out, v.noteEvent())
	}
	if conflict != "" {
		out = append(out, serviceEvent{corev1.EventTypeWarning, "Conflict", conflict})
	}
	if joined != "" {
		out = append(out, serviceEvent{corev1.EventTypeNormal, "JoinedByCluster", "cluster " + joined + " exports this name too, and clients may be sent there; " +
			"import.owners in watcher.yaml restricts which clusters may use a namespace"})
	}
	for i := range out {
		out[i].message = strings.ToValidUTF8(out[i].message[:min(len(out[i].message), maxEventText)], "")
	}
	return out
}

// maxEventText is how many bytes the API server takes as an Event's message.
const maxEventText = 1024

// statusConditions returns what a ServiceExport should say, with the types and reasons of KEP-1645 (mcs-api v1beta1). They hold
// nothing that changes by itself, so that they are written once.
func statusConditions(v *exportStatus, conflict, message string) []metav1.Condition {
	valid := metav1.Condition{Type: "Valid", Status: metav1.ConditionTrue, Reason: "Valid", Message: "the Service can be exported"}
	ready := metav1.Condition{Type: "Ready", Status: metav1.ConditionTrue, Reason: "Exported", Message: cmp.Or(v.access.String(), v.exportedEvent().message)}
	switch {
	case !v.exported:
		valid.Status, valid.Message = metav1.ConditionFalse, v.reason
		switch v.reason {
		case export.ReasonNoService, export.ReasonBeingDeleted:
			valid.Reason = "NoService"
		case export.ReasonExternalName:
			valid.Reason = "InvalidServiceType"
		default:
			valid.Reason = "NotExported"
		}
		ready.Status, ready.Reason, ready.Message = metav1.ConditionFalse, "Failed", v.reason
	case v.access.Problem != "":
		ready.Status, ready.Reason = metav1.ConditionFalse, "Pending"
	}
	conflicting := metav1.Condition{Type: "Conflict", Status: metav1.ConditionFalse, Reason: "NoConflicts", Message: "all clusters that export it agree"}
	if conflict != "" {
		conflicting.Status, conflicting.Reason, conflicting.Message = metav1.ConditionTrue, conflict, message
	}
	return []metav1.Condition{valid, ready, conflicting}
}

// logMessages has the log messages for one kind of object. They are written in full, so that a search finds them.
type logMessages struct {
	kind, raised, cleared string
	harmless              bool
}

var (
	serviceProblems    = logMessages{"Service", "Service has a problem", "Service no longer has a problem", false}
	serviceNotes       = logMessages{"Service", "note about a Service", "note about a Service no longer applies", true}
	entryProblems      = logMessages{"ServiceEntry", "ServiceEntry has a problem", "ServiceEntry no longer has a problem", false}
	entryNotes         = logMessages{"ServiceEntry", "note about a ServiceEntry", "note about a ServiceEntry no longer applies", true}
	ruleProblems       = logMessages{"DestinationRule", "DestinationRule has a problem", "DestinationRule no longer has a problem", false}
	ruleNotes          = logMessages{"DestinationRule", "note about a DestinationRule", "note about a DestinationRule no longer applies", true}
	gatewaySetProblems = logMessages{"", "gateway set has a problem: Services that it serves may have no address in remote clusters", "gateway sets no longer have a problem", false}
)

// logFindings logs the findings about an object and passes them to the listener, once until they change.
func (w *controller) logFindings(messages logMessages, key cache.ObjectName, name string, found []finding.Finding) {
	logged, level, attribute := w.loggedProblems, slog.LevelWarn, "problem"
	if messages.harmless {
		logged, level, attribute = w.loggedNotes, slog.LevelInfo, "note"
	}
	texts := finding.Texts(found)
	text := strings.Join(texts, "; ")
	if text == logged[key] {
		return
	}
	w.source.Tell(Finding{Kind: messages.kind, Object: export.Object{Namespace: key.Namespace, Name: name}, Harmless: messages.harmless, Texts: texts, Typed: found})
	var attrs []any
	if name != "" {
		attrs = []any{slog.String("namespace", key.Namespace), slog.String("name", name)}
	}
	if text == "" {
		delete(logged, key)
		w.source.log.Info(messages.cleared, attrs...)
		return
	}
	logged[key] = text
	w.source.log.Log(context.Background(), level, messages.raised, append(attrs, slog.String(attribute, text))...)
}
