package demo

import (
	"cmp"
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/cli/pki"
)

//go:embed manifests
var manifests embed.FS

// clusterset is the demo's name and trust domain.
const clusterset = "demo"

// certificateLife is long enough to come back to a demo directory.
const certificateLife = 365 * 24 * time.Hour

// prepare writes the files that are missing in dir. It keeps the others, because the user may
// have changed them.
func prepare(dir string, clusters []*cluster) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("demo directory: %w; choose another with --dir", err)
	}
	if err := writePKI(filepath.Join(dir, "pki"), clusters); err != nil {
		return err
	}
	var corefile strings.Builder
	for _, c := range clusters {
		if err := writeManifests(dir, c); err != nil {
			return err
		}
		if err := writeOnce(configFile(dir, c), watcherYAML(c, clusters)); err != nil {
			return err
		}
		fmt.Fprintf(&corefile, corefileBlock, c.name, c.dns, c.gossip)
	}
	for _, c := range withNameServer(clusters) {
		ip, port := c.nameServer()
		fmt.Fprintf(&corefile, nameServerBlock, c.name, port, ip, c.gossip)
	}
	return writeOnce(filepath.Join(dir, "Corefile"), corefile.String())
}

// present returns the clusters that a directory has, or all for a new one. Stored data: a directory of 335541a has no private cluster.
func present(dir string, all []*cluster) []*cluster {
	if _, err := os.Stat(filepath.Join(dir, "pki")); err != nil {
		return all
	}
	return slices.DeleteFunc(all, func(c *cluster) bool {
		_, err := os.Stat(pki.Dir(filepath.Join(dir, "pki")).Cert(c.name, trust.Watcher))
		return c.private && err != nil
	})
}

func configFile(dir string, c *cluster) string { return filepath.Join(dir, c.name+"-watcher.yaml") }

// watcherYAML returns a cluster's configuration.
func watcherYAML(c *cluster, clusters []*cluster) string {
	var join, via []string
	for _, other := range clusters {
		if other.name != c.name && !other.private {
			join = append(join, fmt.Sprintf("127.0.0.1:%d", other.gossip))
		}
		if other.relay {
			via = append(via, fmt.Sprintf("%s=127.0.0.1:%d", other.name, other.tunnel))
		}
	}
	network := fmt.Sprintf(`gateways:
  - name: default
    addresses: [%[1]s]
    port: 8080
gossip: {listen: 127.0.0.1:%[2]d, advertise: 127.0.0.1:%[2]d, join: [%[3]s]}`, c.gateway(), c.gossip, strings.Join(join, ", "))
	switch {
	case c.private:
		network = fmt.Sprintf("via: [%s]\ngossip: {listen: 127.0.0.1:%d}", strings.Join(via, ", "), c.gossip)
	case c.relay:
		network += "\nrelay: true"
	}
	return fmt.Sprintf(`clusterset: %[1]s
cluster: %[2]s
source:
  manifests: {dir: %[2]s}
%[3]s
tunnel: {listen: 127.0.0.1:%[4]d}
expose: tunnel
tls: {cert: pki/%[2]s-watcher.crt, key: pki/%[2]s-watcher.key, ca: pki/ca.crt}
state: state/%[2]s
health: {interval: 500ms, timeout: 500ms, unhealthy: 2}
http: 127.0.0.1:%[5]d
`, clusterset, c.name, network, c.tunnel, c.http) + publishYAML + routingYAML
}

// routingYAML has the weights that the README shows. Clients in the other regions use the nearest cluster.
const routingYAML = `routing:
  services:
    - match: production/payment-service
      distribute: [{from: "us-west1/*", to: {"us-east1/*": 80, "us-central1/*": 20}}]
`

// corefileBlock is one cluster's agent. Names of files are relative to the
// working directory, which is the demo's directory.
const corefileBlock = `# the agent of %[1]s
global:%[2]d {
    bind 127.0.0.1
    bufsize 1232
    errors
    isthmus {
        watcher 127.0.0.1:%[3]d
        tls pki/%[1]s-agent.crt pki/%[1]s-agent.key pki/ca.crt
        snapshot state/%[1]s-agent
    }
}
`

// writeManifests copies a cluster's manifests if its directory is not there.
func writeManifests(dir string, c *cluster) error {
	into := filepath.Join(dir, c.name)
	if _, err := os.Stat(into); err == nil {
		return nil
	}
	if err := os.MkdirAll(into, 0o755); err != nil {
		return err
	}
	from := "manifests/" + c.name
	entries, err := manifests.ReadDir(from)
	if err != nil {
		return err
	}
	for _, e := range entries {
		data, err := manifests.ReadFile(from + "/" + e.Name())
		if err != nil {
			return err
		}
		if err := writeOnce(filepath.Join(into, e.Name()), c.manifest(string(data))); err != nil {
			return err
		}
	}
	return nil
}

// writePKI makes a root and the certificates of all clusters. It renames their directory in the end,
// so that an interrupted start leaves nothing incomplete.
func writePKI(dir string, clusters []*cluster) error {
	if _, err := os.Stat(dir); err == nil {
		return nil
	}
	fresh := pki.Dir(dir + ".new")
	if err := errors.Join(os.RemoveAll(string(fresh)), fresh.Init(clusterset, false)); err != nil {
		return err
	}
	for _, c := range clusters {
		if _, err := fresh.Issue(c.name, certificateLife); err != nil {
			return err
		}
	}
	return os.Rename(string(fresh), dir)
}

// writeOnce creates a file unless it is there.
func writeOnce(path, text string) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	return cmp.Or(err, f.Close())
}
