// Package report turns the result of an export into the Events and conditions that the owner of a Service sees. It writes nothing.
package report

import (
	"cmp"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
)

// Status is the export result of a declared Service, as reported to its owner.
type Status struct {
	Exported bool
	Reason   string // why not, one of export's reasons
	problems string // sentences, separated by "; "
	Notes    string // the same for what is harmless
	Access   discovery.Access
	security string // whether the path is encrypted
	// IsOmitted reports that it has a record, but the publisher leaves that out.
	IsOmitted bool
}

// Omitted is the reason of Events about records that exceed the publisher's budget.
const Omitted = "Omitted"

const omittedService = "clients of its global name are not sent to this cluster, which exceeds its budget for records: " +
	"export fewer or smaller Services in this namespace. For an administrator, `isthmus status` has more"

// OmittedHosts returns the message for an object with omitted hosts. It ends with their names, which may be cut off.
func OmittedHosts(names []string, areDisplaced bool) string {
	cause := "which exceeds its budget for records: publish fewer hosts in this namespace. For an administrator, `isthmus status` has more"
	if areDisplaced {
		cause = "because exported Services fill its budget for records: ask an administrator, to whom `isthmus status` names their namespace"
	}
	return "visitors are not sent to this cluster, " + cause + ". Omitted: " + finding.JoinFirst(names)
}

// ReadmittedEvent returns the Event that supersedes Omitted for a Service that gets no others.
func ReadmittedEvent() Event {
	return Event{corev1.EventTypeNormal, "Exported", "it fits the cluster's budget for records again"}
}

// NewStatus summarizes a result. With sharesNetwork, some remote clusters connect to endpoints directly.
func NewStatus(r *export.Result, sharesNetwork bool) *Status {
	v := &Status{Exported: r.Service != nil, Reason: r.Reason, problems: strings.Join(r.Problems, "; "), Notes: strings.Join(r.Notes, "; "), Access: r.Access}
	if v.Exported {
		v.security = encryption(r.Service, sharesNetwork)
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

// Event is the content of a Kubernetes Event.
type Event struct{ Type, Reason, Message string }

// ExportedEvent returns the Event for a reachable Service.
func (v *Status) ExportedEvent() Event {
	text, security := "reachable from other clusters", "; "+v.security
	if v.Access.Note != "" { // a long list of clients must not displace the end
		text += "; " + v.Access.Note[:min(len(v.Access.Note), maxEventText-len(text)-len(security)-2)]
	}
	return Event{corev1.EventTypeNormal, "Exported", text + security}
}

// NoteEvent returns the Event with the informational findings.
func (v *Status) NoteEvent() Event {
	return Event{corev1.EventTypeNormal, "ExportNote", v.Notes}
}

// Events returns the Events for a Service. The first is about its reachability, so that each change of that produces a new Event.
func Events(v *Status, conflict, joined string) []Event {
	out := []Event{v.ExportedEvent()}
	switch {
	case !v.Exported:
		out[0] = Event{corev1.EventTypeWarning, "NotExported", "not exported: " + v.Reason}
	case v.IsOmitted:
		out[0] = Event{corev1.EventTypeWarning, Omitted, omittedService}
	case v.Access.Code == finding.NoEndpoint:
		out[0] = Event{corev1.EventTypeWarning, "NoEndpoint", v.Access.String()}
	case v.Access.Problem != "":
		out[0] = Event{corev1.EventTypeWarning, "NoGateway", v.Access.String()}
	}
	if v.problems != "" {
		out = append(out, Event{corev1.EventTypeWarning, "ExportProblem", v.problems})
	}
	if v.Notes != "" {
		out = append(out, v.NoteEvent())
	}
	if conflict != "" {
		out = append(out, Event{corev1.EventTypeWarning, "Conflict", conflict})
	}
	if joined != "" {
		out = append(out, Event{corev1.EventTypeNormal, "JoinedByCluster", "cluster " + joined + " exports this name too, and clients may be sent there; " +
			"import.owners in watcher.yaml restricts which clusters may use a namespace"})
	}
	for i := range out {
		out[i].Message = strings.ToValidUTF8(out[i].Message[:min(len(out[i].Message), maxEventText)], "")
	}
	return out
}

// maxEventText is how many bytes the API server takes as an Event's message.
const maxEventText = 1024

// Conditions returns what a ServiceExport should say, with the types and reasons of KEP-1645 (mcs-api v1beta1). They hold
// nothing that changes by itself, so that they are written once.
func Conditions(v *Status, conflict, message string) []metav1.Condition {
	valid := metav1.Condition{Type: "Valid", Status: metav1.ConditionTrue, Reason: "Valid", Message: "the Service can be exported"}
	ready := metav1.Condition{Type: "Ready", Status: metav1.ConditionTrue, Reason: "Exported", Message: cmp.Or(v.Access.String(), v.ExportedEvent().Message)}
	switch {
	case !v.Exported:
		valid.Status, valid.Message = metav1.ConditionFalse, v.Reason
		switch v.Reason {
		case export.ReasonNoService, export.ReasonBeingDeleted:
			valid.Reason = "NoService"
		case export.ReasonExternalName:
			valid.Reason = "InvalidServiceType"
		default:
			valid.Reason = "NotExported"
		}
		ready.Status, ready.Reason, ready.Message = metav1.ConditionFalse, "Failed", v.Reason
	case v.IsOmitted:
		ready.Status, ready.Reason, ready.Message = metav1.ConditionFalse, "Pending", omittedService
	case v.Access.Problem != "":
		ready.Status, ready.Reason = metav1.ConditionFalse, "Pending"
	}
	conflicting := metav1.Condition{Type: "Conflict", Status: metav1.ConditionFalse, Reason: "NoConflicts", Message: "all clusters that export it agree"}
	if conflict != "" {
		conflicting.Status, conflicting.Reason, conflicting.Message = metav1.ConditionTrue, conflict, message
	}
	return []metav1.Condition{valid, ready, conflicting}
}
