package status

import (
	"strings"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/gossip/part"
)

// Other packages report their findings as text. This file is the only place that inspects that text; the checks use the Cause.

// Cause is the class of a finding. It selects the severity and the remedy.
type Cause int

// The causes that need special treatment.
const (
	CauseOther                Cause = iota
	CauseClock                      // a peer's certificate is not valid yet
	CauseCertificate                // the TLS handshake failed on a certificate
	CauseNewerFormat                // a cluster publishes in a format that this version cannot read
	CauseNamespaceTerminating       // the API server rejects writes to a namespace that is being deleted
	CauseIsolation                  // security.isolateNamespaces restricts an export, or would
	CauseNoEndpoint                 // an exported Service has no endpoints
	CauseNoGateway                  // remote clusters have no path to an exported Service
	CauseHandshakeHangs             // a health check connects, and its TLS handshake times out
	CauseHandshakeFails             // it connects, and the peer does not speak TLS or has another identity
	CauseConnectHangs               // its SYN gets no answer
)

// Reason is a classified finding.
type Reason struct {
	Cause Cause
	Text  string
}

// ClassifyRefusal classifies why the transport refuses a remote cluster's certificate.
func ClassifyRefusal(text string) Reason { return classify(text, "clock", CauseClock) }

// ClassifySeedError classifies why the gossip pool cannot join a seed.
func ClassifySeedError(text string) Reason { return classify(text, "certificate", CauseCertificate) }

// ClassifySyncError classifies why the replica cannot fetch a cluster's services.
func ClassifySyncError(text string) Reason {
	return classify(text, part.ErrLayout.Error(), CauseNewerFormat)
}

// ClassifyWriteError classifies why the API server rejected a managed object.
func ClassifyWriteError(text string) Reason {
	return classify(text, "because it is being terminated", CauseNamespaceTerminating)
}

// ClassifyCheckError classifies why a health check failed.
func ClassifyCheckError(text string) Reason {
	if r := classify(text, "tls: timed out", CauseHandshakeHangs); r.Cause != CauseOther {
		return r
	}
	if r := classify(text, "tls: ", CauseHandshakeFails); r.Cause != CauseOther {
		return r
	}
	return classify(text, "timed out", CauseConnectHangs)
}

// ClassifyExportFinding classifies a problem or note about an exported object.
func ClassifyExportFinding(text string) Reason {
	switch {
	case strings.HasPrefix(text, export.NoEndpoint):
		return Reason{CauseNoEndpoint, text}
	case strings.HasPrefix(text, discovery.NotReached):
		return Reason{CauseNoGateway, text}
	}
	return classify(text, "security.isolateNamespaces", CauseIsolation)
}

// ClassifyAll applies one of the Classify functions to each value of texts.
func ClassifyAll(texts map[string]string, classify func(string) Reason) map[string]Reason {
	reasons := make(map[string]Reason, len(texts))
	for key, text := range texts {
		reasons[key] = classify(text)
	}
	return reasons
}

func classify(text, marker string, cause Cause) Reason {
	if !strings.Contains(text, marker) {
		cause = CauseOther
	}
	return Reason{cause, text}
}

// firstWithCause returns the text of the first reason with the cause, or "".
func firstWithCause(reasons []Reason, cause Cause) string {
	for _, r := range reasons {
		if r.Cause == cause {
			return r.Text
		}
	}
	return ""
}

func joinReasons(reasons []Reason) string {
	texts := make([]string, len(reasons))
	for i, r := range reasons {
		texts[i] = r.Text
	}
	return strings.Join(texts, "; ")
}
