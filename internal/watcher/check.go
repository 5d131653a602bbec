package watcher

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/discovery/manifest"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/internal/publish"
	"github.com/isthmus-dns/isthmus/internal/publish/steer"
)

// Check validates the files that a configuration refers to. It opens no port or connection and writes no file. The error
// has one line per problem. Notes, such as which manifests were read, go to out.
func Check(c *config.Config, out io.Writer) error {
	problems := append(validatePublishable(c), checkCertificate(c, out), checkProxyPassword(c, out))
	record := c.Record()
	if m := c.Source.Manifests; m != nil {
		published, found, err := checkManifestDir(out, m.Dir, kube.Config{
			Options:  exportOptions(c, true),
			Requests: offlineRouting{c},
			Settings: kube.Settings{
				Gateways: c.Entries(), Expose: new(c.Expose.Wanted()),
				Cluster: c.Record(), Routing: c.Routing, Publish: &c.Publish,
			},
		})
		if err != nil {
			err = c.Problem("source.manifests.dir", "%v", err)
		}
		problems = append(problems, found, err)
		record = cmp.Or(published, record)
	} else if errors.Join(problems...) == nil {
		fmt.Fprintln(out, encryptionPolicy(c))
	}
	warnOfIdleRules(out, c, record)

	// Without a kubeconfig, the watcher uses its Pod's account, which is not here.
	if k := c.Source.Kubernetes; k != nil && k.Kubeconfig != "" {
		if _, err := kube.Connect(k.Kubeconfig, k.Context); err != nil {
			problems = append(problems, c.Problem("source.kubernetes.kubeconfig", "%v", err))
		}
	}
	return errors.Join(problems...)
}

// The directories in which the chart and the manifests of deploy/ mount Secrets.
const (
	tlsMount   = "/etc/isthmus-tls"
	proxyMount = "/etc/isthmus-proxy"
)

// isOnlyInPod reports whether files are in a Secret of the watcher's Pod, and this command runs elsewhere.
func isOnlyInPod(c *config.Config, mount string, files ...string) bool {
	runsInPod := c.Source.Kubernetes != nil && c.Source.Kubernetes.Kubeconfig == ""
	isOutsideMount := func(file string) bool { return filepath.Dir(file) != mount }
	if !runsInPod || slices.ContainsFunc(files, isOutsideMount) {
		return false
	}

	_, err := os.Stat(mount)
	return errors.Is(err, fs.ErrNotExist)
}

func checkCertificate(c *config.Config, out io.Writer) error {
	if isOnlyInPod(c, tlsMount, c.TLS.Cert, c.TLS.Key, c.TLS.CA) {
		fmt.Fprintln(out, c.Problem("tls", "not checked, because only the watcher's Pod has %s", tlsMount))
		return nil
	}

	id, err := loadIdentity(c)
	if err != nil {
		return err
	}
	if !c.Insecure && time.Now().After(id.NotAfter()) {
		return c.Problem("tls.cert", "%s expired on %s; renew it with `isthmus pki issue`", c.TLS.Cert, id.NotAfter().Format(time.DateOnly))
	}
	return nil
}

func checkProxyPassword(c *config.Config, out io.Writer) error {
	if c.Proxy.PasswordFile == "" {
		return nil
	}
	if isOnlyInPod(c, proxyMount, c.Proxy.PasswordFile) {
		fmt.Fprintln(out, c.Problem("proxy.passwordFile", "not checked, because only the watcher's Pod has %s", proxyMount))
		return nil
	}

	if _, err := c.Proxy.Password(); err != nil {
		return c.Problem("proxy.passwordFile", "%v; write the proxy's password to it", err)
	}
	return nil
}

// CheckManifests validates manifests as [Check] does, without knowing the cluster's gateways. dir is any input of [manifest.Check].
func CheckManifests(dir string, out io.Writer) error {
	_, found, err := checkManifestDir(out, dir, kube.Config{Options: export.Options{AllowLoopback: true}})
	if err != nil {
		return fmt.Errorf("%w; name a directory or a file of manifests", err)
	}
	return found
}

// checkManifestDir returns the cluster's record, if it has one, and the problems that a watcher would log for a directory, one per
// line. err means that the directory cannot be read. Callers allow loopback addresses, which the demo's manifests use.
func checkManifestDir(out io.Writer, dir string, c kube.Config) (_ *discovery.Cluster, found, err error) {
	report, err := manifest.Check(dir, c)
	if err != nil {
		return nil, nil, err
	}
	for _, p := range slices.Concat(report.Notes, report.Rules) {
		p.File = pathInInput(dir, p.File)
		fmt.Fprintln(out, p)
	}
	fmt.Fprintf(out, "%s: %s\n", dir, report.Summary())
	var problems []error
	for _, p := range report.Problems {
		p.File = pathInInput(dir, p.File)
		problems = append(problems, errors.New(p.String()))
	}
	if err := replica.CheckHostBudget(report.Records, report.Hosts); err != nil {
		problems = append(problems, fmt.Errorf("%s: %w", dir, err))
	}
	if len(problems) > 0 {
		return report.Cluster, errors.Join(problems...), nil
	}
	listEncryption(out, dir, c.Settings.Cluster, report.Records)
	return report.Cluster, listHosts(out, dir, c.Settings.Publish, report.Hosts), nil
}

// pathInInput returns the path of a file that a problem names. An input that is no directory is that file itself.
func pathInInput(input, file string) string {
	if info, err := os.Stat(input); err != nil || !info.IsDir() {
		return input
	}
	return filepath.Join(input, file)
}

// encryptionPolicy says which exports a configuration encrypts.
func encryptionPolicy(c *config.Config) string {
	// In Kubernetes the tunnel has its own Pods, so only insecure shows that there is none.
	switch {
	case c.Insecure:
		return "not encrypted: all exports, because the tunnel needs certificates. Give tls instead of insecure"
	case c.Source.Kubernetes == nil && c.Tunnel.Listen == "":
		return "not encrypted: all exports, because there is no tunnel. To encrypt them, add tunnel: {} and security.requireTunnel"
	}

	text := "encrypted: only exports that select the tunnel. Set expose: tunnel and security.requireTunnel for all"
	switch {
	case c.Security.RequireTunnel:
		text = "encrypted: all exports, unless isthmus.dev/gateway names another gateway"
	case c.Expose.Type == config.ExposeTunnel:
		text = "encrypted: only exports without a gateway, load balancer or node port. Set security.requireTunnel for all"
	}
	if c.Network != "" {
		text += "; not encrypted: traffic within network " + c.Network
	}
	return text
}

// maxListed limits the services or hosts in a line.
const maxListed = 10

// joinListed joins the first names, and counts the others.
func joinListed(names []string) string {
	if more := len(names) - maxListed; more > 0 {
		return fmt.Sprintf("%s, %d more", strings.Join(names[:maxListed], ", "), more)
	}
	return strings.Join(names, ", ")
}

// listHosts says which hosts a directory publishes, and whether each can have its own health checks. zones is nil if unknown.
func listHosts(out io.Writer, dir string, zones *publish.Config, hosts []*discovery.Host) error {
	given := publish.Settings{Config: *cmp.Or(zones, &publish.Config{})}
	settings, err := publish.Decode(given.Encode()) // as a name server gets them
	if err != nil {
		return err
	}

	var names, overridden []string
	checks := 0
	for _, h := range hosts {
		if settings.IsStatic(h.Name) {
			overridden = append(overridden, h.Name)
		} else {
			names = append(names, h.Name)
		}
		checks += max(1, steer.ChecksOf(h))
	}

	label := "published"
	if zones == nil {
		label = "published, if watcher.yaml allows them and they have an address"
	}
	if len(names) > 0 {
		fmt.Fprintf(out, "%s: %s: %s\n", dir, label, joinListed(names))
	}
	if len(overridden) > 0 {
		fmt.Fprintf(out, "%s: warning: a static address or a delegation overrides %s: remove it from the zone's records to publish\n",
			dir, joinListed(overridden))
	}
	if checks > discovery.MaxCheckedOf {
		fmt.Fprintf(out, "%s: warning: the hosts may need %d health checks, and a cluster gets at most %d, "+
			"so some only share a TCP check: see \"Limits\" in docs/published-hosts.md\n", dir, checks, discovery.MaxCheckedOf)
	}
	return nil
}

// listEncryption says which services of a directory are exported through the tunnel, and which are not.
func listEncryption(out io.Writer, dir string, cluster *discovery.Cluster, services []*discovery.Service) {
	plaintext := "not encrypted"
	if cluster == nil {
		cluster, plaintext = &discovery.Cluster{}, "not encrypted, unless watcher.yaml selects the tunnel"
	}
	names := map[string][]string{}
	for _, s := range services {
		label := plaintext
		if s.Tunnel && cluster.Network != "" {
			label = "encrypted, except within network " + cluster.Network
		} else if s.Tunnel {
			label = "encrypted"
		}
		names[label] = append(names[label], s.Namespace+"/"+s.Name)
	}
	for _, label := range slices.Sorted(maps.Keys(names)) {
		slices.Sort(names[label])
		fmt.Fprintf(out, "%s: %s: %s\n", dir, label, joinListed(names[label]))
	}
}

// loadIdentity loads the watcher's certificate, which must name the cluster.
func loadIdentity(c *config.Config) (*trust.Identity, error) {
	own := trust.ID{Clusterset: c.Clusterset, Cluster: c.Cluster, Role: trust.Watcher}
	if c.Insecure {
		return trust.Insecure(own)
	}
	i, err := trust.Load(trust.Files{Cert: c.TLS.Cert, Key: c.TLS.Key, CA: c.TLS.CA}, c.Clusterset)
	if err != nil {
		return nil, c.Problem("tls", "%v", err)
	}
	if i.ID() != own {
		return nil, c.Problem("tls.cert", "%s names %s, but this is %s; use that cluster's watcher certificate", c.TLS.Cert, i.ID(), own)
	}
	return i, nil
}

// validatePublishable returns why remote clusters could not reach this one, or would refuse its record.
func validatePublishable(c *config.Config) (problems []error) {
	// They may join it even if it has no seeds.
	if c.Gossip.Advertise == "" && c.Source.Kubernetes == nil && len(c.Via) == 0 {
		problems = append(problems, c.Problem("gossip.advertise", "is missing: add advertise: HOST:PORT, the address at which remote clusters reach this one"))
	}
	record := c.Record()
	record.GatewaySets = c.GatewaySets()
	if err := part.Publishable(record); err != nil {
		problems = append(problems, c.Problem("gateways", "%v: name fewer gateways or addresses", err))
	}
	return problems
}
