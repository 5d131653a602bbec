package convert

import (
	"io"
	"maps"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	clienttesting "k8s.io/client-go/testing"

	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
	"github.com/isthmus-dns/isthmus/test/lib/fakekube"
)

// enableWithoutWatcher runs the steps, which fail, and returns the Services that are left.
func enableWithoutWatcher(t *testing.T, svc *corev1.Service, c conversion, p plan) []corev1.Service {
	return enableWith(t, fakekube.New(svc), svc, c, p)
}

func enableWith(t *testing.T, client *fakekube.Client, svc *corev1.Service, c conversion, p plan) []corev1.Service {
	c.cluster = &kubeclient.Cluster{Client: client}
	c.svc = svc
	c.progress = func(line string) { t.Log(line) }
	if c.Routed {
		p.backend = newBackend(svc, "orders-pods")
	}
	require.Error(t, c.changeOrUndo(t.Context(), p))

	left, err := client.CoreV1().Services("shop").List(t.Context(), metav1.ListOptions{})
	require.NoError(t, err)
	return left.Items
}

var onStandby = map[string]string{"isthmus.dev/export": "true", "isthmus.dev/import": "always"}

func TestFailedEnableIsUndone(t *testing.T) {
	routing := conversion{Options: Options{Routed: true}, installed: &installed{}}
	for name, tt := range map[string]struct {
		conversion
		plan
		annotations map[string]string
	}{
		"standby":                    {},
		"the installation is hidden": {conversion: conversion{Options: routing.Options}},
		"the tunnel may be blocked":  {conversion: routing, plan: plan{policy: "deny"}},
		"the tunnel is not added":    {conversion: routing, plan: plan{speaksHTTP: true}},
		"on standby before":          {routing, plan{policy: "deny"}, onStandby},
		"opted out before":           {annotations: map[string]string{"isthmus.dev/import": "false"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				svc := newOrders(tt.annotations)
				left := enableWithoutWatcher(t, svc, tt.conversion, tt.plan)
				require.Len(t, left, 1)
				require.True(t, maps.Equal(tt.annotations, left[0].Annotations), left[0].Annotations)
				require.Equal(t, svc.Spec, left[0].Spec)
			})
		})
	}
}

func TestFailedEnableKeepsBackendOfRoutedService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := after(newOrders(nil), removePods("orders-pods"))
		left := enableWithoutWatcher(t, svc, conversion{Options: Options{Routed: true}, installed: &installed{}}, plan{})
		require.Len(t, left, 2)
		require.Equal(t, svc.Spec, left[0].Spec)
	})
}

func TestFailedEnableKeepsBackendThatTunnelMayUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		routing := conversion{Options: Options{Routed: true}, installed: &installed{}}
		left := enableWithoutWatcher(t, newOrders(onStandby), routing, plan{speaksHTTP: true})
		require.Len(t, left, 2)
		require.Equal(t, onStandby, left[0].Annotations)
	})
}

func TestPatchWithLostReplyIsUndone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := newOrders(onStandby) // so the first patch adds the tunnel
		client := fakekube.New(svc)
		isLost := false
		client.PrependReactor("patch", "services", func(action clienttesting.Action) (bool, runtime.Object, error) {
			if isLost {
				return false, nil, nil
			}
			isLost = true
			_, _, err := clienttesting.ObjectReaction(client.Objects)(action)
			require.NoError(t, err)
			return true, nil, io.ErrUnexpectedEOF
		})

		left := enableWith(t, client, svc, conversion{Options: Options{Routed: true}, installed: &installed{}}, plan{})
		require.Equal(t, onStandby, left[0].Annotations)
		require.Len(t, left, 2)
	})
}
