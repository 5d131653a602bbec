package isthmus_test

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/isthmus-dns/isthmus/test/repo/recorded"
)

func TestRecordedAnswers(t *testing.T) {
	recorded.Compare(t, "answers", func(t *testing.T, c *recorded.Clusterset, out io.Writer) {
		w := &world{TB: t, table: c.Table}
		w.view.Store(c.Viewer())
		w.gates.Store(c.Gateways())
		s := w.serveZones("global in-addr.arpa")
		for _, key := range recorded.Services {
			name := string(key) + ".global"
			fmt.Fprintln(out, "SRV", name, s.answer("_http._tcp."+name+" SRV"))
			prefixes := []string{""}
			for _, cluster := range recorded.Clusters {
				prefixes = append(prefixes, cluster+".", "m0."+cluster+".")
			}
			for _, prefix := range prefixes {
				v4, ptr := s.answer(prefix+name+" A"), ""
				if reverse, err := dns.ReverseAddr(strings.Split(v4, ",")[0]); err == nil {
					ptr = s.answer(reverse + " PTR")
				}
				if v4 != "NXDOMAIN" {
					fmt.Fprintln(out, prefix+name, v4, "|", s.answer(prefix+name+" AAAA"), "|", ptr)
				}
			}
		}
	})
}
