package agent

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/coredns/caddy"
	"github.com/coredns/caddy/caddyfile"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// tlsMount is where the chart and the manifests of deploy/ mount the certificate's Secret.
const tlsMount = "/etc/isthmus-tls"

// mountedFile matches the path of a file of that Secret, with its quotes if it has any.
var mountedFile = regexp.MustCompile(`"?\B` + tlsMount + `/(tls\.crt|tls\.key|ca\.crt)\b"?`)

// kubernetesLine matches the indented first line of the kubernetes plugin. Its groups are the name with the zones, and the brace.
var kubernetesLine = regexp.MustCompile(`(?m)^([ \t]+kubernetes(?:[ \t]+(?:[^\s#{]|\{\$)[^\s#]*)*)([ \t]+\{)?[ \t]*(?:#.*)?$`)

// CheckAnywhere returns an error if [Run] would refuse a Corefile even with all its addresses free. It opens no port.
//
// It also accepts a Pod's Corefile outside that Pod, and says on out what it has not checked. CoreDNS stops at the first error, so
// ignoring the missing credentials would leave the later plugins unchecked. Stand-ins take their place instead.
func CheckAnywhere(file string, out io.Writer) error {
	input, blocks, err := parseCorefile(file)
	if err != nil {
		return err
	}

	text := input.Body()
	if kubernetesLine.Match(text) {
		fmt.Fprintf(out, "%s: kubernetes: access to the API server is not checked\n", file)
		text = kubernetesLine.ReplaceAllFunc(text, addStandInEndpoint)
	}

	dir := tlsMount
	if _, err := os.Stat(tlsMount); errors.Is(err, fs.ErrNotExist) && mountedFile.Match(text) {
		dir, err = os.MkdirTemp("", "isthmus-check")
		if err == nil {
			defer func() { _ = os.RemoveAll(dir) }()
			err = writeStandIn(dir, clustersetOf(blocks))
		}
		if err != nil {
			return fmt.Errorf("%s: temporary certificate: %w; set TMPDIR to a writable directory", file, err)
		}

		fmt.Fprintf(out, "%s: tls: not checked, because only its Pod has %s\n", file, tlsMount)
		text = mountedFile.ReplaceAll(text, []byte(`"`+strings.ReplaceAll(dir, "$", "$$")+`/$1"`))
	}

	if err := checkStart(caddy.CaddyfileInput{Filepath: file, ServerTypeName: serverType, Contents: text}); err != nil {
		return locateError(input, errors.New(strings.ReplaceAll(err.Error(), dir, tlsMount)))
	}
	return checkListeners(file, blocks)
}

// addStandInEndpoint keeps the kubernetes plugin from loading its Pod's credentials. A dry run never dials the endpoint, and the
// stanza's own endpoint or kubeconfig overrides it. It adds no line, so that errors keep theirs.
func addStandInEndpoint(line []byte) []byte {
	m := kubernetesLine.FindSubmatch(line)
	if hasBlock := len(m[2]) > 0; hasBlock {
		return fmt.Appendf(nil, "%s { endpoint https://api.invalid", m[1])
	}
	return fmt.Appendf(nil, "%s { endpoint https://api.invalid }", m[1])
}

// clustersetOf returns the clusterset that the certificate must name. The plugin reports an invalid one.
func clustersetOf(blocks []caddyfile.ServerBlock) string {
	for _, b := range blocks {
		tokens := b.Tokens[isthmusDirective]
		i := slices.IndexFunc(tokens, func(t caddyfile.Token) bool { return t.Text == "clusterset" })
		if i >= 0 && i+1 < len(tokens) && discovery.ValidLabel(tokens[i+1].Text) == nil {
			return tokens[i+1].Text
		}
	}
	return "any"
}

// writeStandIn writes the files of the Secret, with a CA that nothing else trusts.
func writeStandIn(dir, clusterset string) error {
	authority, err := trust.NewAuthority(clusterset)
	if err != nil {
		return err
	}
	cert, key, err := authority.Issue(trust.ID{Clusterset: clusterset, Cluster: "any", Role: trust.Agent}, time.Hour)
	if err != nil {
		return err
	}

	for name, data := range map[string][]byte{"tls.crt": cert, "tls.key": key, "ca.crt": authority.CertPEM()} {
		if err := os.WriteFile(filepath.Join(dir, name), data, 0o600); err != nil {
			return err
		}
	}
	return nil
}
