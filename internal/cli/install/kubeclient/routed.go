package kubeclient

import (
	"context"
	"fmt"
	"os"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/pager"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/finding"
	"github.com/isthmus-dns/isthmus/discovery/routedsvc"
)

// RoutedServices returns those that are routed, or on their way to it.
func (c *Cluster) RoutedServices(ctx context.Context) (all []discovery.Key, _ error) {
	pages := pager.New(func(ctx context.Context, options metav1.ListOptions) (runtime.Object, error) {
		return c.Client.CoreV1().Services(metav1.NamespaceAll).List(ctx, options)
	})
	err := pages.EachListItem(ctx, metav1.ListOptions{}, func(o runtime.Object) error {
		if svc := o.(*corev1.Service); routedsvc.IsRequested(svc) {
			all = append(all, discovery.MakeKey(svc.Namespace, svc.Name))
		}
		return nil
	})
	return all, err
}

// RefuseWhileRouted returns an error while any Service is routed. action is what would leave it without endpoints, such as "uninstalling".
func (c *Cluster) RefuseWhileRouted(ctx context.Context, action string) error {
	all, err := c.RoutedServices(ctx)
	if err != nil || len(all) == 0 {
		return err
	}
	var names []string
	for _, service := range all {
		names = append(names, string(service))
	}
	return fmt.Errorf("%s would leave routed Services without endpoints (%s): convert them back first with `isthmus failover disable --all-routed --context %s`",
		action, finding.JoinFirst(names), c.Context)
}

// rollbackEnv has the `helm rollback` to the revision that rendered the hook, which Helm may have pruned after a rollback. It is no flag,
// because the chart may run an older image, which would refuse an unknown flag.
const rollbackEnv = "ISTHMUS_HELM_ROLLBACK"

// RefuseUninstall is RefuseWhileRouted for the chart's hook, which runs in a Pod. Helm stores the status uninstalling before it runs the
// hook, and keeps it after any error, so each error says how to repair the release.
func RefuseUninstall(ctx context.Context) error {
	err := refuseInCluster(ctx)
	rollback := os.Getenv(rollbackEnv)
	if err == nil || rollback == "" {
		return err
	}
	return fmt.Errorf("%w\nNothing was deleted, but Helm now refuses to upgrade the release. To keep Isthmus, repair it with `%s`, "+
		"or the last revision in `helm history`", err, rollback)
}

func refuseInCluster(ctx context.Context) error {
	c := &Cluster{Context: "CONTEXT"}
	config, err := rest.InClusterConfig()
	if err == nil {
		err = c.Connect(config)
	}
	if err != nil {
		return err
	}
	return c.RefuseWhileRouted(ctx, "uninstalling")
}
