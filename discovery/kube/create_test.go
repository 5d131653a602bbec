package kube_test

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"

	"github.com/isthmus-dns/isthmus/discovery/kube"
)

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// TestManyChanges: when a gateway dies that 1,000 virtual IPs route to, none of them waits for client-go's limit.
func TestManyChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		clients, err := kube.ConnectTo(&rest.Config{Host: "http://test", Transport: roundTripper(func(*http.Request) (*http.Response, error) {
			body := io.NopCloser(strings.NewReader(`{"apiVersion": "v1", "kind": "Service"}`))
			return &http.Response{StatusCode: http.StatusOK, Header: http.Header{"Content-Type": {"application/json"}}, Body: body}, nil
		})})
		require.NoError(t, err)
		begin := time.Now()
		services := clients.Dynamic.Resource(corev1.SchemeGroupVersion.WithResource("services")).Namespace(namespace)
		for range 1000 {
			_, err := services.Patch(t.Context(), "web", types.JSONPatchType, []byte("[]"), metav1.PatchOptions{})
			require.NoError(t, err)
		}
		require.Less(t, time.Since(begin), time.Second)
	})
}
