package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/isthmus-dns/isthmus/internal/install/kubeclient"
	"github.com/isthmus-dns/isthmus/internal/install/values"
)

// Check runs the preflight checks of Connect. It changes nothing, in the clusters or on this machine.
func Check(ctx context.Context, o Options) error {
	f, err := openFleet(ctx, o)
	if err != nil {
		return err
	}
	f.readOnly = true
	if f.Image == "" && !slices.ContainsFunc(f.clusters, func(c *cluster) bool { return c.installed }) {
		f.Image = cmp.Or(f.Released, "registry.example.com/isthmus:unknown")
	}
	if err := f.chooseValues(true); err != nil {
		return err
	}
	for _, c := range f.clusters {
		c.private = len(c.via()) > 0
		c.hasTunnelCert = true // connect would issue it
		if err := errors.Join(c.chooseTunnel(), f.chooseSecurity(c)); err != nil {
			return err
		}
		f.choosePermissions(c)
	}
	if err := f.preflight(ctx); err != nil {
		return err
	}
	_, err = fmt.Fprintf(o.Out, "%s: ok\n", strings.Join(f.names(), ", "))
	return err
}

// preflight adapts the values to each cluster's platform, or returns all reasons why the installation would fail.
func (f *fleet) preflight(ctx context.Context) error {
	problems := make([][]error, len(f.clusters))
	var checks sync.WaitGroup
	for i, c := range f.clusters {
		checks.Go(func() {
			f.report(c, "%s %s, nodes: %s", c.Platform(), c.Version, cmp.Or(strings.Join(c.Architectures(), " and "), "none"))
			for _, check := range []func(context.Context, *cluster) error{f.checkNodes, f.checkCRDs, f.adaptBalancer, f.chooseDNS, f.checkAdmission} {
				if err := check(ctx, c); err != nil {
					problems[i] = append(problems[i], &clusterError{c, kubeclient.AddRemedy(err)})
				}
			}
		})
	}
	checks.Wait()
	if ctx.Err() != nil {
		return kubeclient.ErrInterrupted
	}
	return errors.Join(slices.Concat(problems...)...)
}

func (f *fleet) checkNodes(_ context.Context, c *cluster) error {
	// `docker build` takes the architecture of this machine. The registry is not asked, because only the nodes may have access.
	if all := c.Architectures(); f.Image != "" && len(all) > 0 && !slices.Equal(all, []string{runtime.GOARCH}) {
		f.report(c, "this machine is %s, and the image must support %s: build it with `%s`", runtime.GOARCH, strings.Join(all, " and "), kubeclient.BuildCommand)
	}
	if len(c.Nodes) > 0 && !c.AnyNode(func(n corev1.Node) bool { return !kubeclient.IsServerless(n) }) {
		return errors.New("all nodes are Fargate or virtual nodes, which can't run the agents' DaemonSet: add a node group with one Linux node or more")
	}
	return nil
}

// requiredCRDs lists the chart values that need a CustomResourceDefinition.
var requiredCRDs = []struct {
	key    values.Key[bool]
	kind   schema.GroupKind
	remedy string
}{
	{values.MCS, schema.GroupKind{Group: "multicluster.x-k8s.io", Kind: "ServiceImport"}, "run `kubectl apply -f deploy/crds`"},
	{"tls.certManager.enabled", schema.GroupKind{Group: "cert-manager.io", Kind: "Certificate"}, "install cert-manager"},
	{"serviceMonitor.enabled", schema.GroupKind{Group: "monitoring.coreos.com", Kind: "ServiceMonitor"}, "install the Prometheus Operator"},
	{"prometheusRule.enabled", schema.GroupKind{Group: "monitoring.coreos.com", Kind: "PrometheusRule"}, "install the Prometheus Operator"},
}

func (f *fleet) checkCRDs(_ context.Context, c *cluster) error {
	var problems []error
	for _, required := range requiredCRDs {
		if !required.key.Get(c.values) {
			continue
		}
		_, err := c.Mapper.RESTMapping(required.kind)
		if !meta.IsNoMatchError(err) {
			problems = append(problems, err)
			continue
		}
		err = fmt.Errorf("%s needs the CRD %s: %s, or set it to false", required.key, required.kind, required.remedy)
		if required.key == values.MCS && values.MCS.Get(c.previous.values) { // it runs without, so an upgrade must not fail
			f.report(c, "%v", err)
		} else {
			problems = append(problems, err)
		}
	}
	return errors.Join(problems...)
}

// sampleVirtualIP stands for the Services that watchers create.
const sampleVirtualIP = `{apiVersion: v1, kind: Service, spec: {ports: [{port: 80}]},
  metadata: {name: isthmus-virtual-ip, namespace: isthmus, labels: {app.kubernetes.io/managed-by: isthmus}}}`

// rejection is an object that an admission rule refuses.
type rejection struct {
	kind, name string
	err        error
}

// checkAdmission sends all objects to the API server as a dry run. That needs an existing namespace, so a new installation is tried in
// `default`. Only if that fails does connect create its empty namespace, which the rule may exempt.
func (f *fleet) checkAdmission(ctx context.Context, c *cluster) error {
	in := namespace
	if _, err := c.Client.CoreV1().Namespaces().Get(ctx, namespace, metav1.GetOptions{}); apierrors.IsNotFound(err) {
		in = metav1.NamespaceDefault
	}
	rejected, err := c.dryRun(ctx, in)
	if len(rejected) > 0 && in != namespace && !f.readOnly && rejected[0].kind != "Namespace" {
		f.report(c, "creating the empty namespace %s, to test the admission rules there", namespace)
		if err := c.applyChart(ctx, "Namespace"); err != nil {
			return err
		}
		in = namespace
		rejected, err = c.dryRun(ctx, in)
	}
	if err == nil && len(rejected) > 0 {
		rejected, err = f.dropWildcardToleration(ctx, c, in, rejected)
	}
	if err != nil || len(rejected) == 0 {
		return err
	}
	return c.describeRejections(rejected, in)
}

// dropWildcardToleration keeps the agents off tainted nodes if that makes the cluster accept them, as on AKS Automatic.
func (f *fleet) dropWildcardToleration(ctx context.Context, c *cluster, in string, rejected []rejection) ([]rejection, error) {
	isAgent := func(r rejection) bool { return r.name == "isthmus-agent" }
	if _, given := values.AgentTolerations.Lookup(c.values); given || !slices.ContainsFunc(rejected, isAgent) {
		return rejected, nil
	}
	without := c.clone()
	values.AgentTolerations.Set(without.values, []any{})
	left, err := without.dryRun(ctx, in)
	if err != nil || slices.ContainsFunc(left, isAgent) {
		return rejected, err
	}
	f.report(c, "wildcard tolerations are not allowed, so tainted nodes get no agent and their Pods query one on another node")
	values.AgentTolerations.Set(c.values, []any{})
	return left, nil
}

func (c *cluster) describeRejections(rejected []rejection, in string) error {
	remedy := "allow them in the namespace " + namespace + ", or adapt them with --values"
	if c.Platform() == kubeclient.AKS {
		remedy = "exempt Isthmus with `az aks safeguards update --resource-group GROUP --name CLUSTER --excluded-ns " + namespace + "`"
	}
	if in != namespace {
		remedy += fmt.Sprintf(". They were tested in the namespace %s: if %s is exempt, create it and check again", in, namespace)
	}
	var lines []string
	for _, r := range rejected {
		lines = append(lines, fmt.Sprintf("the cluster rejects %s %s: %v", r.kind, r.name, r.err))
	}
	return errors.New(strings.Join(append(lines, remedy), "\n"))
}

// dryRun returns the objects that admission rules reject in a namespace: those of the chart, their Pods, and a virtual IP.
func (c *cluster) dryRun(ctx context.Context, in string) (rejected []rejection, err error) {
	objects, err := c.objectsToAdmit(ctx)
	if err != nil {
		return nil, err
	}
	for _, object := range objects {
		if object.GetNamespace() == namespace {
			object.SetNamespace(in)
		}
		resource, err := c.Resource(object)
		if meta.IsNoMatchError(err) { // see checkCRDs
			continue
		}
		if err == nil {
			options := metav1.ApplyOptions{FieldManager: kubeclient.FieldManager, Force: true, DryRun: []string{metav1.DryRunAll}}
			_, err = resource.Apply(ctx, object.GetName(), object, options)
		}
		r := rejection{object.GetKind(), object.GetName(), err}
		if r.kind == "Pod" {
			r.kind = "Pods of"
		}
		switch {
		case kubeclient.IsAdmissionRefusal(err):
			rejected = append(rejected, r)
		case err != nil && object.GetKind() != "Pod": // a new namespace has no service account yet
			return nil, fmt.Errorf("%s %s: %w", r.kind, r.name, err)
		}
	}
	return rejected, nil
}

func (c *cluster) objectsToAdmit(ctx context.Context) ([]*unstructured.Unstructured, error) {
	expected, err := c.expectsBalancer(ctx)
	if err != nil {
		return nil, err
	}
	planned := c.clone()
	values.ServiceType.Set(planned.values, c.firstServiceType(expected))
	if c.private {
		values.ServiceType.Set(planned.values, string(corev1.ServiceTypeClusterIP))
	}
	objects, err := planned.render()
	if err != nil {
		return nil, err
	}
	for _, workload := range objects {
		template, found, _ := unstructured.NestedMap(workload.Object, "spec", "template")
		if !found {
			continue
		}
		pod := &unstructured.Unstructured{Object: template}
		pod.SetAPIVersion("v1")
		pod.SetKind("Pod")
		pod.SetName(workload.GetName())
		pod.SetNamespace(namespace)
		for _, field := range []string{"serviceAccountName", "priorityClassName"} { // they need objects that don't exist yet
			unstructured.RemoveNestedField(template, "spec", field)
		}
		objects = append(objects, pod)
	}
	samples, err := kubeclient.DecodeObjects([]byte("---\n" + sampleVirtualIP))
	return append(objects, samples...), err
}
