//go:build linux

package dnsperf

import (
	"fmt"
	"strings"
	"testing"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/knot"
)

// startKnot starts Knot DNS with the same names if it is installed, as the baseline for an optimized name server.
func startKnot(tb testing.TB, dir string) []*server {
	var zone strings.Builder
	zone.WriteString("$ORIGIN global.\n$TTL 5\n@ SOA ns.dns hostmaster 1 7200 1800 86400 5\n@ NS ns.dns\nns.dns A 127.0.0.1\n")
	for i := range services {
		fmt.Fprintf(&zone, "%s. A %s\n", qname(i), gateway)
	}
	s := knot.Write(tb, tb.TempDir(), map[string]string{"global.": zone.String()})
	if s == nil {
		return nil
	}
	p := cluster.Program(tb, dir, "knotd", s.Program, s.Args...)
	p.Start()
	return []*server{{name: "knot", addr: s.Addr, Process: p}}
}
