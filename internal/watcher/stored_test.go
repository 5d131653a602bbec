package watcher

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/scheme"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/discovery/kube/kubeapi"
	"github.com/isthmus-dns/isthmus/failover"
	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/routing/answer"
	"github.com/isthmus-dns/isthmus/routing/virtual"
	"github.com/isthmus-dns/isthmus/test/lib/fakekube"
	"github.com/isthmus-dns/isthmus/test/lib/fixture"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// TestStoredState opens the state directory of east, and the ConfigMap isthmus-epoch of west. Those of 335541a have no access state.
func TestStoredState(t *testing.T) {
	const afterInvitation = 48 * time.Hour // partner has joined with one that was valid for a day
	commits := []string{"335541a", "c04442a2", "4da71871"}

	t.Run("directory", func(t *testing.T) {
		fixture.Each(t, commits, func(t *testing.T, f fixture.Fixture) {
			time.Sleep(afterInvitation)
			dir := newStateDir(f.Path("state"))
			got := readState(t, f, "east", standalone{stateDir: dir, Store: kubeapi.Store{Backend: dir}})

			uid, err := dir.uid()
			require.NoError(t, err)
			got["UID"] = uid
			got["Peers"] = gossip.OpenMemory(f.Path("state"), slog.New(slog.DiscardHandler)).Len()
			f.RequireContent("state", got)
		})
	})

	t.Run("isthmus-epoch", func(t *testing.T) {
		fixture.Each(t, commits, func(t *testing.T, f fixture.Fixture) {
			time.Sleep(afterInvitation)
			var configMap corev1.ConfigMap
			f.Decode("isthmus-epoch.yaml", &configMap)
			f.RequireContent("isthmus-epoch", readState(t, f, "west", runSource(t, &configMap)))
		})
	})
}

func TestStoredCheckedMachines(t *testing.T) {
	fixture.Each(t, []string{"c315f7ea"}, func(t *testing.T, f fixture.Fixture) {
		text, err := newStateDir(f.Path("state")).read(provenFile)
		require.NoError(t, err)
		f.RequireContent("checked-machines", parseProven(text))
	})
}

// stateSource is the part of a source that stores the watchers' state.
type stateSource interface {
	replica.Epochs
	replica.Memory
	replica.AccessStore
	DrainState(ctx context.Context) (kube.DrainState, error)
}

// readState returns what a cluster's watcher knows at its start.
func readState(t *testing.T, f fixture.Fixture, cluster string, source stateSource) map[string]any {
	identity := f.Identity(cluster + "-watcher")
	block, _ := pem.Decode(f.Read("partner-watcher.crt"))
	invited, err := x509.ParseCertificate(block.Bytes)
	require.NoError(t, err)
	require.ErrorIs(t, identity.Ledger().UseInvitation("partner", invited), trust.ErrInvitation, "without the state")

	accessLines := func() (lines []string) {
		require.NoError(t, source.UpdateAccess(t.Context(), func(text string) string {
			lines = strings.FieldsFunc(text, func(r rune) bool { return r == '\n' })
			return text
		}))
		return lines
	}
	before := accessLines()

	r, err := replica.New(replica.Config{Member: "w0." + cluster, Identity: identity, Table: discovery.NewTable()})
	require.NoError(t, err)
	r.RememberIn(source)
	r.RestoreAccess(t.Context(), source)
	require.NoError(t, identity.Ledger().UseInvitation("partner", invited), "it has joined in time")
	require.Subset(t, accessLines(), before, "the watcher stores again what it has read, such as its tenure")

	known, err := source.Known(t.Context())
	require.NoError(t, err)
	epoch, err := source.NextEpoch(t.Context(), 0)
	require.NoError(t, err)
	drain, err := source.DrainState(t.Context())
	require.NoError(t, err)

	selectClusters := func(keep func(string) bool) []string {
		all := []string{"east", "lab", "north", "partner", "south", "stranger", "west"}
		return slices.DeleteFunc(all, func(name string) bool { return !keep(name) })
	}
	return map[string]any{
		"Known": known, "NextEpoch": epoch, "Drain": drain, "Revocations": fmt.Sprint(identity.Ledger().Revocations()),
		"Members": selectClusters(r.IsMember), "Retired": selectClusters(r.Retired),
	}
}

// TestStoredManifests starts a watcher whose manifests are all invalid, so its services come from the backups in the state directory.
func TestStoredManifests(t *testing.T) {
	for _, commit := range []string{"335541a", "c04442a2", "4da71871"} {
		t.Run(commit, func(t *testing.T) {
			testStoredManifests(t, fixture.Copy(t, commit)) // the watch of a directory needs the real clock
		})
	}
}

func testStoredManifests(t *testing.T, f fixture.Fixture) {
	backups, err := os.ReadDir(f.Path("state/manifests"))
	require.NoError(t, err)
	dir := t.TempDir()
	for _, backup := range backups {
		require.NoError(t, os.WriteFile(filepath.Join(dir, backup.Name()), []byte("kind: [\n"), 0o600))
	}

	w := &Watcher{config: &config.Config{State: f.Path("state"), Source: config.Source{Manifests: &config.ManifestSource{Dir: dir}}}}
	files, err := w.newFileReader(kube.Config{Settings: kube.Settings{Cluster: &discovery.Cluster{Name: "east"}}})
	require.NoError(t, err)

	table := discovery.NewTable()
	ctx, cancel := context.WithTimeout(t.Context(), wait.Timeout)
	defer cancel()
	_ = files.Run(ctx, func(u discovery.Update) {
		table.Apply("east", u, discovery.Version{Epoch: 1})
		cancel()
	})
	f.RequireContent("manifests", fixture.Table(table))
}

// TestStoredVirtualIPs plans the virtual IPs of west from their objects, and from the table that its agent had. Each must keep its
// name, addresses, ports and selector, because clients are connected to it.
//
// Those of 335541a forward to gateways. Those of aef98fb5 forward to the tunnel without a selector, and no reservation has the
// target ports of the Services in shop. Two of these ports have the same hash, and a new assignment would swap them.
func TestStoredVirtualIPs(t *testing.T) {
	fixture.Each(t, []string{"335541a", "aef98fb5", "c04442a2", "4da71871"}, func(t *testing.T, f fixture.Fixture) {
		objects := decodeList(t, f, "virtual-ips.yaml")
		v := &virtualServices{ips: restoreVirtualIPs(t, f), namespace: "isthmus", imports: &failover.Controller{}}
		v.source = withNamespaces{runSource(t, slices.Concat(objects, decodeList(t, f, "tunnel.yaml"))...)}
		for range 2 {
			v.reconcileKubernetes()
			time.Sleep(virtual.NewFor)
		}

		plan := v.ips.currentPlan()
		var planned []runtime.Object
		for service := range plan.Usable {
			for _, setting := range []string{virtualSetting, mcsSetting} {
				wanted, isKnown := v.makers()[setting](service)
				require.True(t, isKnown, service)
				for _, object := range wanted {
					planned = append(planned, object)
				}
			}
		}
		require.Equal(t, describeServices(objects), describeServices(planned))
		f.RequireContent("virtual-ips", map[string]any{"Addresses": plan.Usable, "TunnelPorts": plan.Ports})
	})
}

// decodeList returns the items of a Kubernetes List.
func decodeList(t *testing.T, f fixture.Fixture, name string) (objects []runtime.Object) {
	var list metav1.List
	f.Decode(name, &list)
	for _, item := range list.Items {
		object, err := runtime.Decode(scheme.Codecs.UniversalDeserializer(), item.Raw)
		require.NoError(t, err)
		objects = append(objects, object)
	}
	return objects
}

// restoreVirtualIPs returns the virtual IPs of a watcher that has the table and the view of an agent's snapshot, and no plan yet.
func restoreVirtualIPs(t *testing.T, f fixture.Fixture) *virtualIPs {
	w := newVirtualWorld(t)
	agent, err := replica.NewSubscriber(replica.SubscriberConfig{
		Watchers: []string{"unused:7946"}, Identity: f.Identity("west-watcher"), Table: w.table, SnapshotDir: f.Dir,
	})
	require.NoError(t, err)
	require.NoError(t, agent.Restore())

	w.replica.SetView(*agent.View())
	w.replica.SetGateways(discovery.NewGatewayStates(nil, nil), false)
	w.live.Store(&config.Config{MCS: true, Import: config.Import{MaxVirtualIPs: 100}})
	w.decider = answer.New(answer.Source{
		Table: w.table, Viewer: w.replica.View, Gateways: w.replica.Gateways,
		Heard: func(string) (time.Time, bool) { return time.Now(), true },
	}, slog.New(slog.DiscardHandler))
	return w.virtualIPs
}

// runSource returns a source that has read the objects of a cluster.
func runSource(t *testing.T, objects ...runtime.Object) *kube.Source {
	source, err := kube.New(kube.Config{
		Client: fakekube.New(objects...), Namespace: "isthmus", Settings: kube.Settings{Cluster: &discovery.Cluster{Name: "west"}},
		Feed: func(_ context.Context, stores map[string]kube.Store, ready func()) {
			for _, object := range objects {
				if store := stores[object.GetObjectKind().GroupVersionKind().Kind]; store != nil {
					assert.NoError(t, store.Update(object.DeepCopyObject()))
				}
			}
			ready()
		},
	})
	require.NoError(t, err)

	synced := make(chan struct{})
	markSynced := sync.OnceFunc(func() { close(synced) })
	go func() { _ = source.Run(t.Context(), func(discovery.Update) { markSynced() }) }()
	<-synced
	return source
}

// withNamespaces is a cluster that has the namespace shop. The virtual IPs for billing are in the watcher's namespace.
type withNamespaces struct{ objects }

func (withNamespaces) Namespace(name string) *corev1.Namespace {
	if name != "shop" && name != metav1.NamespaceSystem {
		return nil
	}
	return &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: name}}
}

// describeServices returns what clients depend on in each Service.
func describeServices(objects []runtime.Object) map[string]string {
	all := map[string]string{}
	for _, object := range objects {
		svc, ok := object.(*corev1.Service)
		if !ok {
			continue
		}

		text := fmt.Sprint(svc.Spec.ClusterIPs, " ", svc.Spec.Selector)
		for _, p := range svc.Spec.Ports {
			text += fmt.Sprintf(" %s=%d/%s", p.Name, p.Port, p.Protocol)
			if target := p.TargetPort.IntVal; target != 0 && target != p.Port { // the API server replaces 0 with the port
				text += fmt.Sprint("→", target)
			}
		}
		all[svc.Namespace+"/"+svc.Name] = text
	}
	return all
}
