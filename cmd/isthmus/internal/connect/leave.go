package connect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/cmd/isthmus/internal/api"
	"github.com/isthmus-dns/isthmus/cmd/isthmus/internal/pki"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// Disconnect removes Isthmus from the clusters, and takes their services out of the others.
func Disconnect(ctx context.Context, o Options) error {
	f, err := open(ctx, o)
	if err != nil {
		return err
	}
	if err := f.each(f.uninstall)(ctx); err != nil {
		return err
	}
	all, err := noted(f.PKI)
	if err != nil {
		return err
	}
	var left []string
	for _, c := range f.clusters {
		if c.installed || all[c.name].Context == c.context { // not one that only has the same name
			left = append(left, c.name)
		}
	}
	return f.forget(ctx, left)
}

func (f *fleet) uninstall(ctx context.Context, c *cluster) error {
	if err := f.stopForwarding(ctx, c); err != nil {
		return err
	}
	if c.installed {
		err := f.retireFromOthers(ctx, c)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			f.say(c, "the other clusters could not be told (%v): run `isthmus retire %s --context CONTEXT` with the context of one of them", err, c.name)
		}
	}
	// What was created for exported Services belongs to these roles and goes with them.
	roles := metav1.ListOptions{LabelSelector: "app.kubernetes.io/part-of=isthmus"}
	if err := c.client.RbacV1().ClusterRoles().DeleteCollection(ctx, metav1.DeleteOptions{}, roles); err != nil {
		return err
	}
	if err := c.client.RbacV1().ClusterRoleBindings().DeleteCollection(ctx, metav1.DeleteOptions{}, roles); err != nil {
		return err
	}
	for _, name := range []string{proofNamespace, namespace} {
		if err := notFound(c.client.CoreV1().Namespaces().Delete(ctx, name, metav1.DeleteOptions{})); err != nil {
			return err
		}
	}
	// Open calls would keep the tunnel for minutes, and agents would wait for queries that no longer come. No new Pod takes their
	// place in a namespace that ends.
	slow := metav1.ListOptions{LabelSelector: "app.kubernetes.io/name in (isthmus-tunnel, isthmus-agent)"}
	if err := c.client.CoreV1().Pods(namespace).DeleteCollection(ctx, metav1.DeleteOptions{GracePeriodSeconds: new(int64(10))}, slow); err != nil {
		return err
	}
	err := f.await(ctx, c, rolloutWait, c.ending(namespace))
	if err == nil {
		f.say(c, "Isthmus is removed. Annotations of your Services have no effect any more")
	}
	return err
}

// retireFromOthers takes the cluster's services out of all clusters that stay. Any watcher there will do: seeds may be gone, and
// a cluster that others have joined has none.
func (f *fleet) retireFromOthers(ctx context.Context, c *cluster) error {
	s, err := c.status(ctx)
	all := slices.Collect(maps.Keys(c.peers))
	for _, other := range s.Clusters {
		all = append(all, other.Name)
	}
	leaves := func(name string) bool {
		return name == c.name || slices.ContainsFunc(f.clusters, func(other *cluster) bool { return other.name == name })
	}
	if !slices.ContainsFunc(all, func(name string) bool { return !leaves(name) }) {
		return nil // nobody is left who would have to know
	}
	if err != nil {
		return err
	}
	command := append(slices.Clone(retireCommand), c.name)
	for _, m := range s.Members {
		if !leaves(m.Cluster) && !slices.Contains(command, m.Address) { // watchers may share one
			command = append(command, "--watcher", m.Address)
		}
	}
	_, err = c.exec(ctx, namespace, "app.kubernetes.io/name=isthmus-watcher", command...)
	return err
}

// Retire takes a cluster that is lost out of those of the options' contexts, and out of the file that notes all. The
// root makes a certificate for do, which gets the address of a watcher, too. With undo, the cluster may come back.
func Retire(ctx context.Context, o Options, name string, undo bool, do func(files trust.Files, watcher string) error) error {
	f, err := open(ctx, o)
	if err != nil {
		return err
	}
	c := f.clusters[0]
	switch {
	case c.name == name:
		return fmt.Errorf("the context %s leads to %s itself: name another cluster's, or `isthmus disconnect` this one", c.context, name)
	case !c.installed:
		return fmt.Errorf("%s: Isthmus is not installed there, or not by `isthmus connect`", c.name)
	}
	if _, err := os.Stat(o.PKI.CAKey()); err != nil {
		return fmt.Errorf("the key of the clusterset's root is needed: %w: name its folder by --pki", err)
	}
	if err := c.sameRoot(o.PKI); err != nil {
		return err
	}
	if _, err := o.PKI.Issue(name, pki.DefaultDays*24*time.Hour); err != nil {
		return err
	}
	var failed error // of do, whose errors are not the API server's
	err = c.forwardPort(ctx, gossipPort, func(address string) error {
		failed = do(watcherFiles(o.PKI, name), address)
		return nil
	})
	if errors.Is(failed, replica.ErrUnknownCluster) && !undo {
		failed = nil // the others have forgotten it already
	}
	if err != nil || failed != nil || undo {
		return cmp.Or(failed, explain(err))
	}
	return f.forget(ctx, []string{name})
}

// claimName prepares the others for a cluster that was here before: one that has left may come back, and the
// services of one that was rebuilt are those of the new one from now on.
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
		i := slices.IndexFunc(s.Clusters, func(there api.Cluster) bool { return there.Name == c.name })
		switch {
		case i < 0:
			return f.retire(ctx, c, other, true)
		case s.Clusters[i].UID == c.uid:
			return nil
		case s.Silent(&s.Clusters[i]) < locality.SilentAfter: // also if this watcher has just started
			return fmt.Errorf("another cluster is called %s, and it runs: give this one another name with --context NAME=%s, or `isthmus disconnect` the other one", c.name, c.context)
		}
		f.say(c, "was rebuilt: the others forget the services of the old cluster")
		return f.retire(ctx, c, other, false)
	}
	return nil
}

// retire tells a watcher of another cluster that this one is gone, or with undo that it may come back.
func (f *fleet) retire(ctx context.Context, c, other *cluster, undo bool) error {
	identity, err := trust.Load(watcherFiles(f.PKI, c.name), f.Clusterset)
	if err != nil {
		return err
	}
	err = other.forwardPort(ctx, gossipPort, func(address string) error {
		_, err := replica.Retirement{Identity: identity, Watcher: address, Undo: undo}.Do(ctx)
		return err
	})
	if errors.Is(err, replica.ErrUnknownCluster) {
		return nil
	}
	return err
}
