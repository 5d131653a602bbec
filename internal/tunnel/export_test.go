package tunnel

import (
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// NewPatientReportClient is for tests of who gets a report. A busy machine can exceed reportTimeout.
func NewPatientReportClient(id *trust.Identity) ReportClient {
	return newReportClient(id, wait.Timeout)
}

func init() { siblingsTimeout = wait.Timeout }

// FetchMetrics lets tests wait for a metric.
var FetchMetrics = fetchMetrics
