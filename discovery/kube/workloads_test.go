package kube_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// TestUnusedWorkloadEntry follows one WorkloadEntry while the objects around it change.
func TestUnusedWorkloadEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		open := &openFindings{}
		f := feed(t, nil, open.listen, withTable)
		isNoted := func() bool {
			time.Sleep(2 * time.Second)
			require.NotContains(t, open.String(), "WorkloadEntry shop/vm (note: false")
			return strings.Contains(open.String(), "WorkloadEntry shop/vm (note: true")
		}
		vm := func(name, app string) string {
			return manifestOf(istioV1, "WorkloadEntry", "name: "+name, "spec: {address: 192.0.2.1, labels: {app: "+app+"}}")
		}
		entry := object(t, manifestOf(istioV1, "ServiceEntry", "name: vms, annotations: {isthmus.dev/export: 'true'}",
			"spec: {hosts: [vms.shop.global], resolution: STATIC, ports: [{name: http, number: 80}], workloadSelector: {labels: {app: web}}}"))
		exported, private := web("203.0.113.1"), web("203.0.113.1")
		exported.Spec.Selector = map[string]string{"app": "web"}
		private.Spec.Selector, private.Annotations = exported.Spec.Selector, nil

		f.put(object(t, vm("vm", "web")))
		f.put(private)
		require.False(t, isNoted(), "it has nothing to do with Isthmus")
		require.Empty(t, f.source.RuleUses())

		f.put(exported)
		require.True(t, isNoted())
		require.True(t, f.source.RuleUses()[0].Names("web.shop"), "explain lists it")

		f.put(entry)
		require.False(t, isNoted(), "the remedy")
		f.drop(entry)
		require.True(t, isNoted())

		f.put(object(t, vm("vm", "other")))
		require.False(t, isNoted(), "the Service no longer selects it")
		f.put(object(t, vm("vm", "web")))
		require.True(t, isNoted())
		f.drop(object(t, vm("vm", "web")))
		require.False(t, isNoted())

		for i := range 30 {
			f.put(object(t, vm(fmt.Sprint("many-", i), "web")))
		}
		require.Len(t, f.source.RuleUses(), 20)
	})
}
