package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/backoff"
	"github.com/isthmus-dns/isthmus/internal/install/kubeclient"
	"github.com/isthmus-dns/isthmus/internal/install/values"
	"github.com/isthmus-dns/isthmus/internal/pki"
	"github.com/isthmus-dns/isthmus/internal/publish"
	"github.com/isthmus-dns/isthmus/internal/status/api"
)

// Disconnect uninstalls Isthmus from the clusters, and removes their services from the remaining ones. It first warns of
// private clusters that lose their last relay, and of zones that are delegated to the clusters. If another tool manages one of
// them, it changes nothing, and prints the steps for that tool.
func Disconnect(ctx context.Context, o Options) error {
	f, err := openFleet(ctx, o)
	if err != nil {
		return err
	}
	return f.disconnect(ctx)
}

func (f *fleet) disconnect(ctx context.Context) error {
	err := f.inParallel(func(ctx context.Context, c *cluster) error {
		if err := c.inspectTakeover(ctx); err != nil {
			return err
		}
		if !c.installed { // an interrupted run must be able to finish
			return nil
		}
		return c.RefuseWhileRouted(ctx, "uninstalling")
	})(ctx)
	if err != nil {
		return err
	}
	all, err := readMembers(f.PKI)
	if err != nil {
		return err
	}
	var left []string
	for _, c := range f.clusters {
		if c.hasIsthmus() || all[c.Name].Context == c.Context { // not one that only has the same name
			left = append(left, c.Name)
		}
	}
	cutsOff := f.warnOfLastRelays(f.privateClusters(ctx, all), all, left)
	isDelegated := f.warnOfDelegations(ctx)
	if slices.ContainsFunc(f.clusters, func(c *cluster) bool { return c.foreign != nil }) {
		return f.printUninstallSteps()
	}
	if f.DryRun {
		_, err := fmt.Fprintf(f.Out, "Dry run: Isthmus would be uninstalled from %s.\n", strings.Join(f.names(), ", "))
		return err
	}
	if cutsOff || isDelegated {
		fmt.Fprintf(f.Out, "Continuing in %s: press Ctrl-C to cancel.\n", warningPause)
		if !backoff.Sleep(ctx, warningPause) {
			return errors.New("interrupted: nothing was changed")
		}
	}
	if err := f.inParallel(f.uninstall)(ctx); err != nil {
		return err
	}

	for _, c := range f.clusters {
		if all[c.Name].Context != c.Context { // the file may be that of another cluster with the same name
			continue
		}
		if err := f.forgetTunnel(c); err != nil {
			return err
		}
	}
	return f.removeMembers(ctx, left)
}

// warningPause is the time to read a warning. A prompt would break scripts.
const warningPause = 10 * time.Second

// privateClusters returns the relays of each private cluster. The watchers also know those of partners, and a cluster's stored values
// stand in if no watcher responds.
func (f *fleet) privateClusters(ctx context.Context, all map[string]member) map[string][]string {
	relays := map[string][]string{}
	for _, c := range f.clusters {
		if !c.isRelay() {
			continue
		}
		s, _ := c.status(ctx) // a broken cluster must be removable
		for _, known := range s.Clusters {
			relays[known.Name] = known.Via
		}
	}
	for name, m := range all {
		if !m.Private || relays[name] != nil || slices.Contains(f.names(), name) {
			continue
		}
		o := f.Options
		o.Contexts = []string{m.Context}
		if other, err := openFleet(ctx, o); err == nil { // removeMembers reports the error
			for _, entry := range other.clusters[0].via() {
				relays[name] = append(relays[name], relayName(entry))
			}
		}
	}
	return relays
}

// warnOfLastRelays names the private clusters that stay while all their relays leave, and reports whether there is any.
func (f *fleet) warnOfLastRelays(relays map[string][]string, all map[string]member, left []string) (warned bool) {
	stays := func(name string) bool { return !slices.Contains(left, name) }
	for _, name := range slices.Sorted(maps.Keys(relays)) {
		if via := relays[name]; stays(name) && len(via) > 0 && !slices.ContainsFunc(via, stays) {
			remedy := "its administrator must add one to `via`"
			if m, ours := all[name]; ours {
				remedy = "isthmus connect --context " + m.Context + " --context RELAY --relay RELAY"
			}
			fmt.Fprintf(f.Out, "Warning: %s will be cut off, because it has no relay besides %s. Give it another first: %s\n", name, strings.Join(via, " and "), remedy)
			warned = true
		}
	}
	return warned
}

func (f *fleet) uninstall(ctx context.Context, c *cluster) error {
	// Without its permissions, the forwarder can't restore the block.
	rbac := c.Client.RbacV1()
	if err := cmp.Or(kubeclient.IgnoreNotFound(rbac.RoleBindings(metav1.NamespaceSystem).Delete(ctx, forwarderName, metav1.DeleteOptions{})),
		kubeclient.IgnoreNotFound(rbac.ClusterRoleBindings().Delete(ctx, forwarderName, metav1.DeleteOptions{}))); err != nil {
		return err
	}
	if err := f.dns(c).Remove(ctx); err != nil {
		return err
	}
	if c.installed {
		err := f.retireFromOthers(ctx, c)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			f.report(c, "could not notify the remaining clusters (%v): run `isthmus retire %s --context CONTEXT` with the context of one of them", err, c.Name)
		}
	}
	// These roles own the objects created for exported Services, which are garbage-collected with them.
	roles := metav1.ListOptions{LabelSelector: "app.kubernetes.io/part-of=isthmus"}
	if err := c.Client.RbacV1().ClusterRoles().DeleteCollection(ctx, metav1.DeleteOptions{}, roles); err != nil {
		return err
	}
	if err := c.Client.RbacV1().ClusterRoleBindings().DeleteCollection(ctx, metav1.DeleteOptions{}, roles); err != nil {
		return err
	}
	for _, name := range []string{kubeclient.TestNamespace, namespace} {
		if err := kubeclient.IgnoreNotFound(c.Client.CoreV1().Namespaces().Delete(ctx, name, metav1.DeleteOptions{})); err != nil {
			return err
		}
	}
	// Shorten the grace period: open connections would keep the tunnel running for minutes, and agents would wait for queries that no
	// longer come. Pods are not replaced in a terminating namespace.
	slow := metav1.ListOptions{LabelSelector: "app.kubernetes.io/name in (isthmus-tunnel, isthmus-agent, isthmus-nameserver)"}
	if err := c.Client.CoreV1().Pods(namespace).DeleteCollection(ctx, metav1.DeleteOptions{GracePeriodSeconds: new(int64(10))}, slow); err != nil {
		return err
	}
	err := f.progress(c).Await(ctx, kubeclient.RolloutTimeout, c.NamespaceDeleted(namespace))
	if err == nil {
		f.report(c, "Isthmus is uninstalled. Its annotations on your Services no longer have any effect")
	}
	return err
}

// retireFromOthers removes the cluster's services from all remaining clusters. It contacts any of their watchers, because seeds may be
// gone, and the first cluster has none.
func (f *fleet) retireFromOthers(ctx context.Context, c *cluster) error {
	s, err := c.status(ctx)
	all := slices.Collect(maps.Keys(c.peers))
	for _, other := range s.Clusters {
		all = append(all, other.Name)
	}
	leaves := func(name string) bool { return slices.Contains(f.names(), name) }
	if !slices.ContainsFunc(all, func(name string) bool { return !leaves(name) }) {
		return nil // no cluster remains
	}
	if err != nil {
		return err
	}
	command := append(slices.Clone(retireCommand), c.Name)
	for _, m := range s.Members {
		// Between a private cluster and its relay there is no address, and the local watcher passes it on.
		if address := cmp.Or(m.Address, "127.0.0.1:7946"); !leaves(m.Cluster) && !slices.Contains(command, address) { // watchers may share one
			command = append(command, "--watcher", address)
		}
	}
	pod, err := c.PickWatcher(ctx)
	if err != nil {
		return err
	}
	_, err = c.ExecIn(ctx, namespace, pod, command...)
	return err
}

// Retire removes a lost cluster from the clusters of o.Contexts and from clusters.yaml. It calls do with a certificate issued for that
// cluster, a watcher's address and the published zones. With undo, the cluster may rejoin.
func Retire(ctx context.Context, o Options, name string, undo bool, do func(trust.Files, string, []publish.Zone) error) error {
	f, err := openFleet(ctx, o)
	if err != nil {
		return err
	}
	c := f.clusters[0]
	switch {
	case c.Name == name:
		return fmt.Errorf("the context %s points to %s itself: use another cluster's context, or run `isthmus disconnect`", c.Context, name)
	case !c.hasIsthmus():
		return &clusterError{c, errNotInstalled}
	}
	if _, err := os.Stat(o.PKI.CAKey()); err != nil {
		return fmt.Errorf("the root CA's key is required: %w: set --pki to its directory", err)
	}
	if err := c.checkCA(o.PKI); err != nil {
		return err
	}
	if _, err := o.PKI.Issue(name, pki.DefaultDays*24*time.Hour); err != nil {
		return err
	}
	var failed error // kept apart: hints about the API server don't apply to it
	err = c.ForwardPort(ctx, kubeclient.GossipPort, func(address string) error {
		failed = do(watcherFiles(o.PKI, name), address, c.publishedZones())
		return nil
	})
	if errors.Is(failed, replica.ErrUnknownCluster) && !undo {
		fmt.Fprintf(f.Out, "%s has no record of %s, so it stores no retirement. Check the name. "+
			"If that cluster has expired or is denied, run `isthmus revoke` to keep it out\n", c.Name, name)
		failed = nil // its address must still be removed
	}
	if err != nil || failed != nil || undo {
		return cmp.Or(failed, kubeclient.AddRemedy(err))
	}
	if c.foreign != nil {
		fmt.Fprintf(f.Out, "If gossip.join in %s or another cluster has the address of %s, remove it with %s\n",
			c.Name, name, c.foreign.tool())
	}
	return f.removeMembers(ctx, []string{name})
}

// claimName prepares the other clusters for a name that was used before: a retired cluster may rejoin, and a rebuilt one replaces the
// services of its predecessor.
func (f *fleet) claimName(ctx context.Context, c *cluster) error {
	if f.Invitation != nil {
		return nil
	}
	for _, other := range f.clusters {
		if other == c || !other.installed {
			continue
		}
		s, err := other.status(ctx)
		if err != nil { // an interrupted run has left it without watchers
			continue
		}
		i := slices.IndexFunc(s.Clusters, func(known api.Cluster) bool { return known.Name == c.Name })
		switch {
		case i < 0:
			return f.withRetirement(ctx, c, other, c.undoRetirement)
		case c.hasUID(s.Clusters[i].UID):
			return nil
		case s.Silent(&s.Clusters[i]) < locality.SilentAfter: // also if this watcher has just started
			return fmt.Errorf("another running cluster is named %s: rename this one with --context NAME=%s, or run `isthmus disconnect` on the other", c.Name, c.Context)
		}
		f.reportRebuilt(c)
		return f.withRetirement(ctx, c, other, func(ctx context.Context, r replica.Retirement) error {
			_, err := r.Do(ctx)
			return err
		})
	}
	return nil
}

// hasUID reports whether a uid is that of the cluster's namespace kube-system, or the one in its values.
func (c *cluster) hasUID(uid string) bool {
	declared, given := values.UID.Lookup(c.values)
	return uid == c.uid || given && uid == declared
}

// undoRetirement lets the cluster rejoin if it was retired. Its predecessor stays retired, because that would take the name back.
func (c *cluster) undoRetirement(ctx context.Context, r replica.Retirement) error {
	r.Undo = true
	found, err := r.Look(ctx)
	if err != nil || !c.hasUID(found.UID) {
		return err
	}

	_, err = r.Do(ctx)
	return err
}

// reportRebuilt says that a cluster replaces its predecessor, and warns if the PKI directory has none of that one's values.
func (f *fleet) reportRebuilt(c *cluster) {
	f.report(c, "cluster was rebuilt: removing its old services from the other clusters")
	if c.inherited {
		return
	}

	f.report(c, "Warning: its old chart values, such as security.defaultClients and import.owners, are not restored. "+
		"Unless --values has them, run connect again with them before you export Services")
}

// withRetirement calls do with a request to retire c at a watcher of other. It is no error if that watcher does not know the name.
func (f *fleet) withRetirement(ctx context.Context, c, other *cluster, do func(context.Context, replica.Retirement) error) error {
	identity, err := trust.Load(watcherFiles(f.PKI, c.Name), f.Clusterset)
	if err != nil {
		return err
	}
	err = other.ForwardPort(ctx, kubeclient.GossipPort, func(address string) error {
		return do(ctx, replica.Retirement{Identity: identity, Watcher: address})
	})
	if errors.Is(err, replica.ErrUnknownCluster) {
		return nil
	}
	return err
}
