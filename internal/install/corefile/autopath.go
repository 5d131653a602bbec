package corefile

import (
	"fmt"
	"slices"
	"strings"

	"github.com/coredns/caddy/caddyfile"
	"github.com/coredns/coredns/plugin"
)

// AutopathWarning describes the harm of autopath in a server block, or returns "". tokens are the block's, by plugin.
//
// That plugin walks a client's search list within its own block. So the full name never reaches the block for our zone, but goes
// wherever this one forwards to.
func AutopathWarning(tokens map[string][]caddyfile.Token, zone string) string {
	forward := tokens["forward"]
	isZone := func(t caddyfile.Token) bool { return plugin.Name(t.Text).Normalize() == plugin.Name(zone).Normalize() }
	staysInside := len(tokens["isthmus"]) > 0 || slices.ContainsFunc(forward, isZone)
	if len(tokens["autopath"]) == 0 || len(forward) == 0 || staysInside {
		return ""
	}

	return fmt.Sprintf("autopath sends the Pods' lookups in .%s to the upstream resolver, where a public name of the same spelling wins: "+
		"remove autopath, or end those names with a dot in all clients", strings.TrimSuffix(zone, "."))
}

// AutopathWarning returns the first one for any of the file's blocks.
func (f *File) AutopathWarning(zone string) string {
	for _, b := range f.Blocks {
		if text := AutopathWarning(b.tokens, zone); text != "" {
			return text
		}
	}
	return ""
}
