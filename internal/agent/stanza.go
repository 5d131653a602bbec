package agent

import (
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"

	"github.com/coredns/caddy/caddyfile"
	"github.com/coredns/coredns/plugin"

	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// This file finds isthmus stanzas that are valid, but would resolve nothing.

// Watcher is what watcher.yaml says about the agents' watcher. The zero value is an unknown one.
type Watcher struct {
	Clusterset, Cluster string
	Gossip, HTTP        string   // its listen addresses, as host:port
	Zones               []string // service zones besides the usual ones and those of the Corefile's isthmus stanzas
}

// warnOfWildcards reports zones such as *.global in a block that answers or forwards a service zone.
func warnOfWildcards(b caddyfile.ServerBlock, zones plugin.Zones, warn func(caddyfile.Token, string)) {
	// The block's keys have no line, so the warning is at the directive.
	tokens := slices.Concat(b.Tokens[isthmusDirective], b.Tokens["forward"], b.Tokens["grpc"])
	if len(tokens) == 0 {
		return
	}

	written := slices.Concat(normalizeZones(b.Keys), stanzaZones(b))
	slices.Sort(written)
	for _, name := range slices.Compact(written) {
		zone, isWildcard := strings.CutPrefix(strings.TrimSuffix(name, "."), "*.")
		if isWildcard && zones.Matches(name) != "" {
			warn(tokens[0], fmt.Sprintf(`the zone "*.%[1]s" matches no service, because zones have no wildcards: write "%[1]s"`, zone))
		}
	}
}

// warnOfMismatches reports what keeps the isthmus stanza of a block from connecting to the watcher.
func (w Watcher) warnOfMismatches(b caddyfile.ServerBlock, warn func(caddyfile.Token, string)) {
	if w.Cluster == "" {
		return
	}

	d := caddyfile.NewDispenserTokens("", b.Tokens[isthmusDirective])
	d.Next()
	d.RemainingArgs() // its zones
	for d.NextBlock() {
		property := caddyfile.Token{File: d.File(), Line: d.Line(), Text: d.Val()}
		args := d.RemainingArgs()

		text := ""
		switch {
		case property.Text == "watcher":
			text = w.describeHTTPPort(args)
		case property.Text == "tls" && len(args) == 3:
			text = w.describeForeignCertificate(trust.Files{Cert: pathIn(b, args[0]), Key: pathIn(b, args[1]), CA: pathIn(b, args[2])})
		}
		if text != "" {
			warn(property, text)
		}
	}
}

// describeHTTPPort returns "" unless one of the addresses has the watcher's HTTP port.
func (w Watcher) describeHTTPPort(addresses []string) string {
	_, httpPort, _ := net.SplitHostPort(w.HTTP)
	_, gossipPort, _ := net.SplitHostPort(w.Gossip)
	for _, address := range addresses {
		host, port, err := net.SplitHostPort(address)
		if err == nil && port == httpPort && port != gossipPort { // both can have one port, on different addresses
			return fmt.Sprintf("%s has the watcher's HTTP port, but agents connect to that of gossip.listen: write %s",
				address, net.JoinHostPort(host, gossipPort))
		}
	}
	return ""
}

// describeForeignCertificate returns "" unless a certificate is of another cluster. [Check] reports one that cannot be loaded.
func (w Watcher) describeForeignCertificate(files trust.Files) string {
	identity, err := trust.Load(files, "")
	if err != nil {
		return ""
	}

	id := identity.ID()
	if id.Clusterset == w.Clusterset && id.Cluster == w.Cluster {
		return ""
	}
	return fmt.Sprintf("%s is for the cluster %s of %s, but the watcher is in %s of %s: use that cluster's agent certificate",
		files.Cert, id.Cluster, id.Clusterset, w.Cluster, w.Clusterset)
}

// pathIn resolves a file name as the plugin does, by the block's root directive.
func pathIn(b caddyfile.ServerBlock, name string) string {
	root := b.Tokens["root"]
	if len(root) < 2 || filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(root[1].Text, name)
}
