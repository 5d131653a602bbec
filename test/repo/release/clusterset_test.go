//go:build integration

package release

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/freeport"
)

// today is the path that [cluster.Program] takes for the program of this source tree.
const today = ""

// TestClusterset: three clusters are upgraded from the previous release one after another, one goes back, and two
// are retired by programs of the other version. Clients ask all the time, and each answer is right.
func TestClusterset(t *testing.T) {
	t.Parallel()
	released := cluster.Previous(t).Binary()
	s := cluster.New(t, "west", "east", "south")
	var all clusterset
	for _, c := range s.Clusters {
		all = append(all, newMember(t, c))
	}
	for _, m := range all {
		m.watch(released)
		for _, a := range m.agents {
			a.run(released)
		}
	}
	all.change(t)
	for _, m := range all {
		m.clients = m.agents[0].Loop(m.questions(all)...)
	}
	west, east, south := all[0], all[1], all[2]
	all.replace(t, west, today)
	all.replace(t, east, today)
	all.replace(t, south, today)
	all.replace(t, east, released) // back
	answers := 0
	for _, m := range all {
		answers += m.answers + m.clients.Stop()
	}
	t.Logf("%d answers, none of them wrong or lost", answers)

	retire(t, released, south, east, west, east)
	undo := cluster.Program(t, south.Dir, "undo", today, "retire", "south", "--undo", "-c", south.ConfigFile())
	undo.Start()
	require.Zero(t, undo.Wait(), undo.Log())
	south.watch(today)
	all.change(t)
	retire(t, today, east, west, west, south)
}

type clusterset []*member

// member is a cluster with one watcher and two agents. Clients ask one agent while the other is replaced.
type member struct {
	*cluster.Cluster
	t       *testing.T
	watcher *cluster.Process
	agents  [2]*agent
	clients *cluster.Loop
	answers int // to earlier clients
	changes int
}

// agent is one agent of a cluster, and the cluster as its clients see it.
type agent struct {
	cluster.Cluster
	t        *testing.T
	corefile string
	process  *cluster.Process
}

func newMember(t *testing.T, c *cluster.Cluster) *member {
	c.Export(cluster.Service{Namespace: "shop", Name: "user", Ready: 2})
	c.Export(cluster.Service{Namespace: "secret", Name: "vault", Ready: 1})
	config, err := os.ReadFile(c.ConfigFile())
	require.NoError(t, err)
	const rules = "import: {rules: [{clusters: [west, east, south], namespaces: [shop, cluster-test]}]}\n"
	require.NoError(t, os.WriteFile(c.ConfigFile(), append(config, rules...), 0o600))

	m := &member{Cluster: c, t: t}
	m.agents[0] = &agent{Cluster: *c, t: t, corefile: c.Corefile()}
	second := &agent{Cluster: *c, t: t, corefile: c.Corefile() + "-2"}
	second.DNS, second.Ready = freeport.Addr(t), freeport.Addr(t)
	text, err := os.ReadFile(c.Corefile())
	require.NoError(t, err)
	port := func(address string) string { return address[strings.LastIndexByte(address, ':'):] }
	changed := strings.NewReplacer(port(c.DNS)+" {", port(second.DNS)+" {", c.Ready, second.Ready, "snapshot snapshot", "snapshot snapshot-2").Replace(string(text))
	require.NoError(t, os.WriteFile(second.corefile, []byte(changed), 0o600))
	m.agents[1] = second
	return m
}

func (m *member) watch(program string) {
	m.watcher = cluster.Program(m.t, m.Dir, m.Name+"-watcher", program, "watch", "-c", m.ConfigFile())
	m.watcher.Start()
}

func (a *agent) run(program string) {
	a.process = cluster.Program(a.t, a.Dir, filepath.Base(a.corefile), program, "dns", "--conf", a.corefile)
	a.process.Start()
}

// questions have the same answers as long as all clusters are there, whatever their versions.
func (m *member) questions(all clusterset) []cluster.Expect {
	ask := func(name, right string) cluster.Expect {
		return cluster.Expect{Query: cluster.Query{Name: name, Type: "A"}, Right: []string{right}}
	}
	list := []cluster.Expect{
		ask("user.shop.global.", m.ClusterIP("user")),
		ask("vault.secret.global.", m.ClusterIP("vault")),
		ask("nothing.shop.global.", "NXDOMAIN"),
	}
	for _, other := range all {
		if other != m {
			list = append(list, ask(other.Name+".user.shop.global.", other.Gateway), ask(other.Name+".vault.secret.global.", "NXDOMAIN"))
		}
	}
	return list
}

// change adds a service in each cluster and removes its last one. All agents of all clusters must learn both.
func (all clusterset) change(t *testing.T) {
	t.Helper()
	service := func(m *member) cluster.Service {
		return cluster.Service{Namespace: "shop", Name: fmt.Sprintf("%s-%d", m.Name, m.changes), Ready: 1}
	}
	gone := map[*member]cluster.Service{}
	for _, m := range all {
		if m.changes > 0 {
			gone[m] = service(m)
			m.Unexport(gone[m])
		}
		m.changes++
		m.Export(service(m))
	}
	for _, to := range all {
		for _, a := range to.agents {
			for _, from := range all {
				want := from.Gateway
				if from == to {
					want = from.ClusterIP(service(from).Name)
				}
				a.Answers(service(from).Name+".shop.global.", "A", want)
				if old, ok := gone[from]; ok {
					a.Answers(old.Name+".shop.global.", "A", "NXDOMAIN")
				}
			}
		}
	}
}

// replace gives a cluster another program. It keeps all files that the last one has written.
func (all clusterset) replace(t *testing.T, m *member, program string) {
	t.Helper()
	first, second := m.agents[0], m.agents[1]
	epoch := m.Epoch()
	m.watcher.Stop()
	second.process.Stop()
	second.run(program) // has only the copy of the table that the other version wrote
	for _, q := range m.questions(all) {
		if q.Right[0] != "NXDOMAIN" { // only a watcher can say that
			second.Answers(q.Name, q.Type, q.Right...)
		}
	}
	m.watch(program)
	all.change(t) // the first agent has still the other version
	require.Greater(t, m.Epoch(), epoch)

	all.move(m, second)
	first.process.Stop()
	first.run(program)
	all.change(t)
	all.move(m, first)
}

// move sends the clients of a cluster to its other agent, when those of all clusters have asked everything once more.
func (all clusterset) move(m *member, to *agent) {
	for _, other := range all {
		other.clients.Goes(len(m.questions(all)))
	}
	next := to.Loop(m.questions(all)...)
	next.Goes(1)
	m.answers += m.clients.Stop()
	m.clients = next
}

// retire takes a cluster out with a program, through a watcher of another cluster. Its names end in those that stay.
func retire(t *testing.T, program string, m, through *member, stay ...*member) {
	t.Helper()
	base := filepath.Join(m.Dir, "watcher")
	command := cluster.Program(t, m.Dir, "retire", program, "retire", m.Name, "--yes", "--watcher", through.Gossip,
		"--cert", base+".crt", "--key", base+".key", "--ca", filepath.Join(m.Dir, "ca.crt"))
	command.Start()
	require.Zero(t, command.Wait(), command.Log())
	require.Equal(t, 2, m.watcher.Wait(), "a retired cluster's watcher ends")
	for _, other := range stay {
		for _, a := range other.agents {
			a.Answers(m.Name+".user.shop.global.", "A", "NXDOMAIN")
			a.Answers("user.shop.global.", "A", other.ClusterIP("user"))
		}
	}
}
