package agent

import (
	"slices"

	"github.com/coredns/caddy"
	"github.com/coredns/coredns/core/dnsserver"

	// The demo needs these. plugins_full.go has the others.
	_ "github.com/coredns/coredns/plugin/bind"
	_ "github.com/coredns/coredns/plugin/bufsize"
	_ "github.com/coredns/coredns/plugin/errors"

	_ "github.com/isthmus-dns/isthmus/plugin/isthmus"
)

// isthmusDirective is our plugin's name in a Corefile.
const isthmusDirective = "isthmus"

// upstreamDirectives are all directives of upstream CoreDNS, in order. They let an error distinguish an omitted plugin from a misspelt
// one.
var upstreamDirectives = slices.Clone(dnsserver.Directives)

// init sets the directives, which must not change after a server has started.
func init() {
	if err := dnsserver.SetDirectives(directives(upstreamDirectives, registered)); err != nil {
		panic(err)
	}
}

func registered(name string) bool {
	_, err := caddy.DirectiveAction(serverType, name)
	return err == nil
}

// directives returns the registered plugins in CoreDNS's order, with ours after hosts. So
// plugins that change queries and answers (rewrite, acl, cache, dnssec, template) work for our
// names, and an operator can override a name with hosts. file, auto and forward get the queries
// that we pass on.
func directives(all []string, have func(string) bool) []string {
	var list []string
	for _, name := range all {
		if have(name) {
			list = append(list, name)
		}
		if name == "hosts" && have(isthmusDirective) {
			list = append(list, isthmusDirective)
		}
	}
	return list
}

// Plugins lists the compiled plugins, like CoreDNS's --plugins.
func Plugins() string { return caddy.DescribePlugins() }
