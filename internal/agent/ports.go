package agent

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"syscall"

	"github.com/coredns/caddy"
	"github.com/coredns/caddy/caddyfile"
	"github.com/coredns/coredns/core/dnsserver"
	"github.com/coredns/coredns/plugin"
	"github.com/coredns/coredns/plugin/pkg/parse"
	"github.com/coredns/coredns/plugin/pkg/transport"
)

// checkPortsFree rejects a Corefile whose port is used by another process. CoreDNS listens with SO_REUSEPORT, so a second server of
// the same user would start without an error, and the kernel would split the queries between both.
func checkPortsFree(input caddy.Input, list []caddyfile.ServerBlock) error {
	for _, b := range list {
		for _, key := range b.Keys {
			scheme, rest := parse.Transport(key)
			_, port, err := plugin.SplitHostPort(rest)
			if scheme != transport.DNS || err != nil {
				continue
			}
			port = cmp.Or(port, dnsserver.Port)
			for _, host := range bindAddresses(b) {
				address := net.JoinHostPort(host, port)
				if inUse(address) {
					return &CorefileError{File: input.Path(), Text: fmt.Sprintf("address %s is in use: stop the process that listens there, or use another port", address)}
				}
			}
		}
	}
	return nil
}

// inUse reports whether a TCP or UDP socket is bound to an address. Other errors
// are left to CoreDNS.
func inUse(address string) bool {
	l, err := net.Listen("tcp", address)
	if err == nil {
		_ = l.Close()
		var c net.PacketConn
		if c, err = net.ListenPacket("udp", address); err == nil {
			_ = c.Close()
		}
	}
	return errors.Is(err, syscall.EADDRINUSE)
}

// bindAddresses returns the IP addresses that a server block binds to, "" for all.
// CoreDNS resolves names of interfaces, which are left out here.
func bindAddresses(b caddyfile.ServerBlock) []string {
	tokens := b.Tokens["bind"]
	if len(tokens) == 0 {
		return []string{""}
	}
	var hosts []string
	for _, token := range tokens {
		if _, err := netip.ParseAddr(token.Text); err == nil {
			hosts = append(hosts, token.Text)
		}
	}
	return hosts
}
