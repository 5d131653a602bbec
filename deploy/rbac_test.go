//go:build integration

package deploy_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	authv1 "k8s.io/api/authorization/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

// permissions returns an account's permissions in a namespace, one line per resource, like `kubectl auth can-i --list`.
func permissions(t *testing.T, c *kubetest.Cluster, namespace, account string) []string {
	t.Helper()
	config := c.Admin()
	config.Impersonate = rest.ImpersonationConfig{
		UserName: "system:serviceaccount:" + namespace + ":" + account,
		Groups:   []string{"system:serviceaccounts", "system:serviceaccounts:" + namespace, "system:authenticated"},
	}
	client, err := kubernetes.NewForConfig(config)
	require.NoError(t, err)
	review, err := client.AuthorizationV1().SelfSubjectRulesReviews().Create(t.Context(),
		&authv1.SelfSubjectRulesReview{Spec: authv1.SelfSubjectRulesReviewSpec{Namespace: namespace}}, metav1.CreateOptions{})
	require.NoError(t, err)
	require.False(t, review.Status.Incomplete)
	verbs := map[string][]string{} // by resource and names
	for _, rule := range review.Status.ResourceRules {
		for _, group := range rule.APIGroups {
			for _, resource := range rule.Resources {
				if group != "" { // serviceexports.multicluster.x-k8s.io/status
					kind, part, found := strings.Cut(resource, "/")
					resource = kind + "." + group
					if found {
						resource += "/" + part
					}
				}
				key := fmt.Sprintf("%-48s %-20s", resource, strings.Join(rule.ResourceNames, " "))
				for _, verb := range rule.Verbs {
					if !slices.Contains(verbs[key], verb) {
						verbs[key] = append(verbs[key], verb)
					}
				}
			}
		}
	}
	for _, rule := range review.Status.NonResourceRules {
		for _, url := range rule.NonResourceURLs {
			verbs[fmt.Sprintf("%-48s %-20s", url, "")] = rule.Verbs
		}
	}
	var lines []string
	for key, list := range verbs {
		slices.Sort(list)
		lines = append(lines, key+" "+strings.Join(list, " "))
	}
	slices.Sort(lines)
	return lines
}

// documentedPermissions returns the watcher's permissions in docs/security.md: by default, and with `podIdentity`,
// `importServices`, both, `expose` or `mcs`.
func documentedPermissions(t *testing.T) (always, identifying, failingOver, standard, exposing, importing []string) {
	t.Helper()
	page, err := os.ReadFile(filepath.Join(docs, "security.md"))
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(page), "\n## RBAC permissions\n")
	var lists [][]string
	for _, m := range regexp.MustCompile("(?s)```\n(.*?)```").FindAllStringSubmatch(section, -1) {
		lists = append(lists, strings.Split(strings.TrimSpace(m[1]), "\n")[1:]) // without the head
	}
	require.Len(t, lists, 5)
	resource := func(line string) string { return line[:strings.IndexByte(line, ' ')] }
	with := func(more []string) []string {
		all := slices.Clone(more)
		for _, line := range lists[0] {
			if !slices.ContainsFunc(more, func(other string) bool { return resource(line) == resource(other) }) {
				all = append(all, line)
			}
		}
		slices.Sort(all)
		return all
	}
	return lists[0], with(lists[1]), with(lists[2]), with(slices.Concat(lists[1], lists[2])), with(lists[3]), with(lists[4])
}

// TestRBACMatchesDocs checks that the base and the chart grant exactly the permissions in docs/security.md.
func TestRBACMatchesDocs(t *testing.T) {
	t.Parallel()
	always, identifying, failingOver, standard, exposing, importing := documentedPermissions(t)
	c := kubetest.Start(t)
	c.Apply("base/namespace.yaml")
	for _, tt := range []struct {
		form    string
		objects []*unstructured.Unstructured
		want    []string
	}{
		{"base", kustomize(t, "base"), always},
		{"helm", rendered(t), always},
		{"components/pod-identity", kustomize(t, filepath.Join("components", "pod-identity")), identifying},
		{"helm with podIdentity", rendered(t, "podIdentity=true"), identifying},
		{"overlays/cluster", kustomize(t, filepath.Join("overlays", "cluster")), standard},
		{"components/import", kustomize(t, filepath.Join("components", "import")), failingOver},
		{"helm with importServices", rendered(t, "importServices=true"), failingOver},
		{"components/expose", kustomize(t, filepath.Join("components", "expose")), exposing},
		{"helm with expose", rendered(t, "expose=nodePort"), exposing},
		{"components/mcs", kustomize(t, filepath.Join("components", "mcs")), importing},
		{"helm with mcs", rendered(t, "mcs=true"), importing},
	} {
		t.Run(tt.form, func(t *testing.T) {
			for _, setting := range []string{"isthmus-pod-identity", "isthmus-import", "isthmus-expose", "isthmus-mcs"} { // of the other forms
				err := c.Client().RbacV1().ClusterRoleBindings().Delete(t.Context(), setting, metav1.DeleteOptions{})
				require.True(t, err == nil || apierrors.IsNotFound(err), "%v", err)
			}
			for _, object := range tt.objects { // replace those of the previous form
				switch object.GetKind() {
				case "ServiceAccount", "Role", "RoleBinding", "ClusterRole", "ClusterRoleBinding":
					c.ApplyObjects(object)
				}
			}
			everyone := permissions(t, c, "isthmus", "nobody")
			more := func(account string) []string {
				return slices.DeleteFunc(permissions(t, c, "isthmus", account), func(line string) bool { return slices.Contains(everyone, line) })
			}
			// The API server authorizes from a cache, which has new roles a moment later.
			has := more("isthmus-watcher")
			for until := time.Now().Add(30 * time.Second); !slices.Equal(tt.want, has) && time.Now().Before(until); has = more("isthmus-watcher") {
				time.Sleep(50 * time.Millisecond)
			}
			require.Equal(t, tt.want, has, "docs/security.md should have:\n%s", strings.Join(has, "\n"))
			require.Empty(t, more("isthmus-agent"))
		})
	}
}
