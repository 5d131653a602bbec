// Package watchertest runs whole watchers with their tunnels in the test's process, on loopback. Their source is a directory of manifests.
//
// They use the real clock, so a test must not assert when a timer fires, or that it has not fired yet. Package simshop is for that.
package watchertest

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/cli/pki"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/internal/status/api"
	"github.com/isthmus-dns/isthmus/internal/watcher"
	"github.com/isthmus-dns/isthmus/pkg/atomicfile"
	"github.com/isthmus-dns/isthmus/test/lib/catest"
	"github.com/isthmus-dns/isthmus/test/lib/freeport"
	"github.com/isthmus-dns/isthmus/test/lib/logbuffer"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// watcherYAML has few health checks, because each is a TLS handshake. A busy machine does not lose enough of them to take a gateway down.
const watcherYAML = `clusterset: prod
cluster: %[1]s
locality: %[1]s
source: {manifests: {dir: manifests}}
expose: tunnel
health: {interval: 2s, timeout: 1s, unhealthy: 50}
tunnel: {listen: %[2]s}
gossip: {listen: %[3]s, advertise: %[6]s, join: [%[4]s]}
tls: {cert: ../pki/%[1]s-watcher.crt, key: ../pki/%[1]s-watcher.key, ca: ../pki/ca.crt}
state: state
http: %[5]s
`

// Clusterset is a CA with its clusters. The first one is the seed of the others.
type Clusterset struct {
	PKI pki.Dir

	t    *testing.T
	dir  string
	seed string
}

// New returns a clusterset without clusters.
func New(t *testing.T) *Clusterset {
	dir := t.TempDir()
	return &Clusterset{PKI: WritePKI(t, filepath.Join(dir, "pki"), "prod"), t: t, dir: dir}
}

// WritePKI creates the directory of a CA from [catest.New], with the certificates of some clusters.
func WritePKI(t *testing.T, path, clusterset string, clusters ...string) pki.Dir {
	dir, ca := pki.Dir(path), catest.New(t, clusterset)
	key, err := ca.KeyPEM()
	require.NoError(t, err)
	require.NoError(t, os.MkdirAll(path, 0o700))
	require.NoError(t, os.WriteFile(dir.CAKey(), key, 0o600))
	require.NoError(t, os.WriteFile(dir.CA(), ca.CertPEM(), 0o600))

	for _, name := range clusters {
		_, err := dir.Issue(name, 365*24*time.Hour)
		require.NoError(t, err)
	}
	return dir
}

// Cluster has one watcher, which keeps its addresses and files across restarts.
type Cluster struct {
	Name string
	// Settings are further lines of watcher.yaml, for the next start.
	Settings             string
	Gossip, Tunnel, HTTP string // addresses
	Advertise            string // "": Gossip
	Manifests, State     string // directories
	API                  *api.Client
	Log, AccessLog       logbuffer.Buffer

	t          *testing.T
	pki        pki.Dir
	file, seed string
	cancel     context.CancelFunc // nil unless the watcher runs
	ended      chan error
}

// Add gives a cluster its certificates and addresses, but does not start it. A failed test prints its log.
func (s *Clusterset) Add(name string) *Cluster {
	t, dir := s.t, filepath.Join(s.dir, name)
	c := &Cluster{
		Name: name, Gossip: freeport.Addr(t), Tunnel: freeport.Addr(t), HTTP: freeport.Addr(t),
		Manifests: filepath.Join(dir, "manifests"), State: filepath.Join(dir, "state"),
		t: t, pki: s.PKI, file: filepath.Join(dir, "watcher.yaml"), seed: s.seed, ended: make(chan error, 1),
	}
	if s.seed == "" {
		s.seed = c.Gossip
	}

	var err error
	c.API, err = api.NewClient(c.HTTP)
	require.NoError(t, err)
	require.NoError(t, os.MkdirAll(c.Manifests, 0o755))
	c.Issue()

	t.Cleanup(func() {
		c.Stop()
		if t.Failed() {
			t.Logf("the log of %s:\n%s", name, c.Log.String())
		}
	})
	return c
}

// Start runs the watchers of clusters. It returns when each is ready, and has the records of all of them.
func Start(clusters ...*Cluster) {
	for _, c := range clusters {
		c.Launch()
	}
	for _, c := range clusters {
		wait.For(c.t, func(try wait.Try) { c.requireReady(try, clusters) }, "the start of %s", c.Name)
	}
}

func (c *Cluster) requireReady(try wait.Try, peers []*Cluster) {
	require.Empty(c.t, c.ended, "the watcher of %s has ended", c.Name)
	status, err := c.API.Status(c.t.Context())
	require.NoError(try, err)
	require.True(try, status.Ready, "it waits for %v", status.Waiting)
	for _, peer := range peers {
		isPeer := func(known api.Cluster) bool { return known.Name == peer.Name }
		require.True(try, slices.ContainsFunc(status.Clusters, isPeer), "it has no record of %s", peer.Name)
	}
}

// Launch runs the watcher without waiting, for one that the others will not accept.
func (c *Cluster) Launch() {
	text := fmt.Sprintf(watcherYAML, c.Name, c.Tunnel, c.Gossip, c.seed, c.HTTP, cmp.Or(c.Advertise, c.Gossip)) + c.Settings
	require.NoError(c.t, os.WriteFile(c.file, []byte(text), 0o600))
	settings, err := config.Load(c.file)
	require.NoError(c.t, err)

	log := slog.New(slog.NewTextHandler(&c.Log, nil))
	w, err := watcher.New(settings, watcher.Options{Logger: log, AccessLog: &c.AccessLog, Watcher: "w", AllowLoopback: true})
	require.NoError(c.t, err)

	ctx, cancel := context.WithCancel(c.t.Context())
	c.cancel = cancel
	go func() { c.ended <- w.Run(ctx) }()
}

// Stop ends the watcher, if it runs. The test fails if it has ended with an error, unless its cluster was retired.
func (c *Cluster) Stop() {
	if c.cancel == nil {
		return
	}
	c.cancel()
	c.cancel = nil
	if err := <-c.ended; err != nil {
		require.ErrorContains(c.t, err, replica.ErrRetired.Error(), "the end of %s", c.Name)
	}
}

// Write creates or replaces a file of manifests in one step.
func (c *Cluster) Write(file, format string, args ...any) {
	require.NoError(c.t, atomicfile.Write(filepath.Join(c.Manifests, file), fmt.Appendf(nil, format, args...), 0o600))
}

// Issue replaces the cluster's certificates.
func (c *Cluster) Issue() {
	_, err := c.pki.Issue(c.Name, time.Hour)
	require.NoError(c.t, err)
}

// Files returns the paths of a role's certificate.
func (c *Cluster) Files(role trust.Role) trust.Files {
	return trust.Files{Cert: c.pki.Cert(c.Name, role), Key: c.pki.Key(c.Name, role), CA: c.pki.CA()}
}

// Identity loads a role's present certificate.
func (c *Cluster) Identity(role trust.Role) *trust.Identity {
	id, err := trust.Load(c.Files(role), "")
	require.NoError(c.t, err)
	return id
}
