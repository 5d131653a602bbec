// Package finding describes what is wrong as a value, so that no code has to inspect a message. Components produce findings,
// and internal/status collects them.
package finding

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"unicode"
)

// Code identifies a kind of finding. Those of `isthmus status` are stable, and listed in docs/http-api.md.
type Code string

// The codes that one package produces and another one reads.
const (
	CertificateRefused Code = "CertificateRefused" // one side of a handshake refuses the other's certificate
	ClusterUnreachable Code = "ClusterUnreachable" // a remote cluster sends no heartbeats, or its watchers cannot be dialed
	DuplicateMember    Code = "DuplicateMember"    // two live processes use one member name
	ConnectTimeout     Code = "ConnectTimeout"     // a health check's SYN gets no answer
	HandshakeTimeout   Code = "HandshakeTimeout"   // it connects, and its TLS handshake hangs
	HandshakeFailed    Code = "HandshakeFailed"    // TCP connects, and the TLS handshake with the intended peer fails
	NoRoute            Code = "NoRoute"            // this machine cannot connect to an address
	GatewayUnresolved  Code = "GatewayUnresolved"  // a gateway's host name has no address
	RelayUnreachable   Code = "RelayUnreachable"   // a private cluster's watcher has no session with a relay
	SyncFailed         Code = "SyncFailed"         // a cluster sends heartbeats, but its services cannot be fetched
	RecordsNotArchived Code = "RecordsNotArchived" // the records of a remote cluster would not survive a restart of all watchers
	RecordsOmitted     Code = "RecordsOmitted"     // the local cluster has more records than its budget allows
	NotExported        Code = "NotExported"        // the export of an object is refused
	ExportProblem      Code = "ExportProblem"      // any finding about an exported object that has no code of its own
	HealthCheckInvalid Code = "HealthCheckInvalid" // its endpoints cannot be checked
	NamespaceIsolation Code = "NamespaceIsolation" // security.isolateNamespaces would restrict it
	NoClusterIP        Code = "NoClusterIP"        // it maps a port, and lacks the cluster IP that would translate it
	NoEndpointSlice    Code = "NoEndpointSlice"    // it lacks an EndpointSlice, or a port in one
	NoEndpoint         Code = "NoEndpoint"         // it has no endpoints
	NoGateway          Code = "NoGateway"          // remote clusters have no path to it
	NoTunnel           Code = "NoTunnel"           // it needs a tunnel, and the cluster has none
	ServiceTruncated   Code = "ServiceTruncated"   // only a part of its ports, members or endpoints is used: see Cut
	PortMapped         Code = "PortMapped"         // the endpoints of a ServiceEntry listen on another port, which some clients must use
)

// The codes of findings about a Service with isthmus.dev/import.
const (
	ImportInvalid        Code = "ImportInvalid"        // the annotation's value is malformed
	ImportUnknown        Code = "ImportUnknown"        // it names no export
	ImportRefused        Code = "ImportRefused"        // this kind of Service cannot import
	ImportNeedsConsent   Code = "ImportNeedsConsent"   // it is missing in import.externalServices
	ImportNoVirtualIP    Code = "ImportNoVirtualIP"    // the tunnel does not listen for it
	ImportNoTunnel       Code = "ImportNoTunnel"       // no Pod of the tunnel is ready
	ImportPortUnmatched  Code = "ImportPortUnmatched"  // no remote cluster exports one of its ports
	ImportBackend        Code = "ImportBackend"        // the backend of a routed Service is missing, or does not match it
	ImportStaleEndpoints Code = "ImportStaleEndpoints" // Kubernetes has kept the endpoints of a selector that was removed
	ImportNotWritten     Code = "ImportNotWritten"     // the API server refuses its EndpointSlice
)

// The codes of findings about a routing object, such as a VirtualService.
const (
	RuleInvalid        Code = "RuleInvalid"        // a part of it is malformed
	RuleUnsupported    Code = "RuleUnsupported"    // a field is not supported
	RuleUnused         Code = "RuleUnused"         // its host has not opted in
	RuleUnknownHost    Code = "RuleUnknownHost"    // its host is not the name of an exported service
	RuleNotRouted      Code = "RuleNotRouted"      // its host is the ordinary name of a Service that is not routed
	RuleWrongNamespace Code = "RuleWrongNamespace" // its host is in another namespace
	RuleForGateway     Code = "RuleForGateway"     // it is bound to a gateway
	RuleConflict       Code = "RuleConflict"       // another one has the same host
	RuleOverridden     Code = "RuleOverridden"     // watcher.yaml has the same setting
	RuleTooLarge       Code = "RuleTooLarge"       // it exceeds a size limit
	RuleNoDestination  Code = "RuleNoDestination"  // a destination is not exported
	RuleNoSubset       Code = "RuleNoSubset"       // a cluster does not offer a subset
	RuleUnmatched      Code = "RuleUnmatched"      // a locality in it matches no cluster; also for `routing` in watcher.yaml
	RuleNeedsTunnel    Code = "RuleNeedsTunnel"    // only a tunnel applies it, and clients pass none; also for `routing`
)

// The codes of findings about published hosts.
const (
	NotPublished Code = "NotPublished" // a host of an object is refused, or has an invalid annotation
)

// IsAboutRule reports whether a code is one of those about a routing object.
func (c Code) IsAboutRule() bool { return strings.HasPrefix(string(c), "Rule") }

// RemedyRenew is the remedy for a certificate that expires.
const RemedyRenew = "run `isthmus connect` again if it installed this cluster. Otherwise run `isthmus pki issue`, or check why the certificate is not renewed. If the date does not change, the root CA is expiring: rotate it as in docs/certificates.md"

// Severity says whether a finding needs action.
type Severity uint8

// The severities.
const (
	Problem Severity = iota // affects clients or needs action now, and makes `isthmus status` fail
	Note
)

// Subject is what a finding is about. Object is a seed's address or the like, if the finding is not about a whole cluster.
type Subject struct {
	Cluster, Object string
	Word            Word // "" for the object as a whole
}

// Word is an annotation's name or a value, as it is written in an object. It locates a finding in a manifest.
type Word string

// Finding is a problem or a note. It is also an error, so that its code survives wrapping.
type Finding struct {
	Code         Code
	Severity     Severity
	Subject      Subject
	Text, Remedy string // Remedy is empty if Text includes it
	Cause        error  // the error or finding that this one follows from; it may be nil
}

// New returns a problem with the text of [fmt.Errorf]. The operand of %w becomes its cause. It is about the first operand that is
// a [Word], or a finding about one.
func New(code Code, format string, args ...any) Finding {
	err := fmt.Errorf(format, args...)
	f := Finding{Code: code, Text: err.Error(), Cause: errors.Unwrap(err)}
	for _, arg := range args {
		word, _ := arg.(Word)
		if inner, ok := arg.(Finding); ok {
			word = inner.Subject.Word
		}
		f.Subject.Word = cmp.Or(f.Subject.Word, word)
	}
	return f
}

// About returns the finding with another word.
func (f Finding) About(word Word) Finding {
	f.Subject.Word = word
	return f
}

// Error returns the text and the remedy in one line.
func (f Finding) Error() string {
	if f.Remedy == "" {
		return f.Text
	}
	return f.Text + ": " + f.Remedy
}

func (f Finding) Unwrap() error { return f.Cause }

// CodeOf returns the code of the first finding that err wraps, or "".
func CodeOf(err error) Code {
	f, _ := errors.AsType[Finding](err)
	return f.Code
}

// Texts returns each finding in one line.
func Texts(all []Finding) (texts []string) {
	for _, f := range all {
		texts = append(texts, f.Error())
	}
	return texts
}

// JoinTexts returns the first findings in one line, and counts the rest.
func JoinTexts(all []Finding) string {
	const listed = 10 // a Service may have a finding for each of its ports or endpoints
	texts := Texts(all[:min(len(all), listed)])
	if more := len(all) - listed; more > 0 {
		texts = append(texts, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(texts, "; ")
}

// FromTexts returns a problem for each text.
func FromTexts(code Code, texts ...string) (all []Finding) {
	for _, text := range texts {
		all = append(all, Finding{Code: code, Text: text})
	}
	return all
}

// Causes returns the text of each finding's cause, by the name of its subject. All must have a cause.
func Causes(all []Finding) map[string]string {
	causes := map[string]string{}
	for _, f := range all {
		causes[cmp.Or(f.Subject.Object, f.Subject.Cluster)] = f.Cause.Error()
	}
	return causes
}

// JoinFirst joins the first few names and counts the rest.
func JoinFirst(names []string) string {
	const listed = 3 // more make a message hard to read
	return joinUpTo(names, listed)
}

// JoinMany is JoinFirst for a list that the reader usually needs in full, such as the clusters that a command has changed.
func JoinMany(names []string) string {
	const listed = 10 // about a line
	return joinUpTo(names, listed)
}

func joinUpTo(names []string, listed int) string {
	if more := len(names) - listed; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:listed], ", "), more)
	}
	return strings.Join(names, ", ")
}

// Printable replaces terminal control characters. Some texts come from remote clusters.
func Printable(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return ' '
	}, text)
}
