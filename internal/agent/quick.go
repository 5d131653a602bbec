package agent

import (
	"context"
	"net"
	"os"
	"reflect"
	"slices"
	"strings"

	"github.com/coredns/coredns/core/dnsserver"
	"github.com/miekg/dns"

	"github.com/isthmus-dns/isthmus/plugin/pkg/batch"
)

// nonBlockingPlugins may precede isthmus on the fast path, because they never block.
var nonBlockingPlugins = []string{"bufsize", "cache", "errors", "loadbalance", "prometheus"}

// memoryResolver is implemented by the isthmus plugin. Answers reports whether a name resolves from memory.
type memoryResolver interface{ Answers(name string) bool }

// ServePacket implements caddy.UDPServer. Queries for isthmus names are served in the goroutine that reads them, unless
// ISTHMUS_BATCH=off.
func (s boundedServer) ServePacket(p net.PacketConn) error {
	if server, ok := s.dnsServer.(*dnsserver.Server); ok && os.Getenv("ISTHMUS_BATCH") != "off" {
		ctx := context.WithValue(context.Background(), dnsserver.Key{}, server)
		ctx = context.WithValue(ctx, dnsserver.LoopKey{}, 0)
		handler := func(w dns.ResponseWriter, r *dns.Msg) { server.ServeDNS(ctx, w, r) }
		p = batch.Wrap(p, dns.HandlerFunc(handler), fastZonesOf(server).isFast)
	}
	return s.dnsServer.ServePacket(p)
}

// fastZones maps a server's zones to the plugin that resolves them without blocking, nil if a blocking plugin comes first.
type fastZones map[string]memoryResolver

func fastZonesOf(s *dnsserver.Server) fastZones {
	field := reflect.ValueOf(s).Elem().FieldByName("zones") // CoreDNS has no function for it
	if !field.IsValid() || field.Type() != reflect.TypeFor[map[string][]*dnsserver.Config]() {
		return nil
	}
	zones := fastZones{}
	for zone, blocks := range *(*map[string][]*dnsserver.Config)(field.Addr().UnsafePointer()) {
		zones[zone] = nil
		// Handlers are in chain order. Those whose name differs from their directive are missing.
		handlers := blocks[0].Handlers()
		if len(blocks) > 1 || len(blocks[0].FilterFuncs) > 0 || len(handlers) < len(blocks[0].Plugin) {
			continue
		}
		for _, handler := range handlers {
			if !slices.Contains(nonBlockingPlugins, handler.Name()) {
				zones[zone], _ = handler.(memoryResolver)
				break
			}
		}
	}
	return zones
}

// isFast reports whether a query can be served without blocking. Like CoreDNS, it matches the longest zone.
func (z fastZones) isFast(r *dns.Msg) bool {
	name := strings.ToLower(r.Question[0].Name)
	for off, end := 0, false; !end; off, end = dns.NextLabel(name, off) {
		if p, ok := z[name[off:]]; ok {
			return p != nil && p.Answers(name) && r.Question[0].Qtype != dns.TypeDS // which may be another zone's
		}
	}
	return z["."] != nil && z["."].Answers(name)
}
