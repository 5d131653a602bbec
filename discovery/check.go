package discovery

import (
	"cmp"
	"fmt"
	"net/netip"
)

// Check is a kind of health check, such as the one by which remote clusters test whether a gateway is up.
type Check uint8

// The kinds of checks. The numbers are part of the wire format.
const (
	CheckTCP  Check = 1
	CheckTLS  Check = 2
	CheckHTTP Check = 3
	CheckNone Check = 4
)

var checkNames = map[Check]string{0: "tcp", CheckTCP: "tcp", CheckTLS: "tls", CheckHTTP: "http", CheckNone: "none"}

// String is the check's name in records, metrics and the API.
func (c Check) String() string { return cmp.Or(checkNames[c], "unknown") }

// EndpointCheck takes the place of a readiness probe for a machine outside Kubernetes, behind a Service without a
// selector. It is not published: remote clusters see only how many endpoints are ready.
type EndpointCheck struct {
	Endpoint netip.AddrPort
	Check    Check  // CheckTCP, CheckTLS or CheckHTTP
	Secure   bool   // HTTP inside TLS
	Path     string // the HTTP request path with its query; "" means "/"
	// Names are host names of the service, separated by spaces. The machine may need one of them in TLS or HTTP.
	Names string
	// IsDefault reports that the user has not asked for the check. Its failures count only after it has passed once.
	IsDefault bool
}

// ServerCheck is a health check that is part of a record. In a [Service], it is what the exporting cluster sends to its
// servers when a user runs `isthmus failover check`. In a [Host], it is the check of the ingress.
type ServerCheck struct {
	Port   uint16 // of the service
	Check  Check  // CheckTCP, CheckTLS or CheckHTTP
	Secure bool   // HTTP inside TLS
	Path   string // as in EndpointCheck
}

// maxCheckPath is the longest path of a ServerCheck.
const maxCheckPath = 1024

func (c *ServerCheck) validate() error {
	if c == nil {
		return nil
	}
	if c.Check < CheckTCP || c.Check > CheckHTTP || len(c.Path) > maxCheckPath {
		return fmt.Errorf("health check of port %d has an unknown type, or a path of more than %d bytes", c.Port, maxCheckPath)
	}
	return nil
}
