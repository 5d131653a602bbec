package install

import (
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/gorilla/websocket"
	"github.com/stretchr/testify/require"
	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	protocols "k8s.io/apimachinery/pkg/util/portforward"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/portforward"
	"k8s.io/streaming/pkg/httpstream"
	"k8s.io/streaming/pkg/httpstream/spdy"

	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
)

// TestPickPod: a watcher that is ready is asked, and the leader if it is one of them.
func TestPickPod(t *testing.T) {
	pod := func(name string, ready corev1.ConditionStatus) *corev1.Pod {
		p := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: name, Namespace: namespace}}
		p.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: ready}}
		return p
	}
	for leader, want := range map[string]string{"": "b", "a.west": "b", "b.west": "b", "c.west": "c", "gone.west": "b"} {
		lease := &coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Name: "isthmus-watcher", Namespace: namespace}}
		lease.Spec.HolderIdentity = &leader
		c, _ := fakeCluster(t, "west", pod("a", "False"), pod("b", "True"), pod("c", "True"), lease)
		got, err := c.PickPod(t.Context(), namespace, "")
		require.NoError(t, err)
		require.Equal(t, want, got, leader)
	}
}

// TestWebSockets: a watcher is reached through a proxy that passes on WebSockets and no SPDY.
func TestWebSockets(t *testing.T) {
	watcher := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "well") }))
	defer watcher.Close()
	newStream := func(s httpstream.Stream, _ <-chan struct{}) error {
		if s.Headers().Get(corev1.StreamType) != corev1.StreamTypeData {
			return nil
		}
		conn, err := net.Dial("tcp", watcher.Listener.Addr().String())
		if err != nil {
			return err
		}
		go func() { _, _ = io.Copy(conn, s) }()
		go func() {
			_, _ = io.Copy(s, conn)
			_ = s.Close()
		}()
		return nil
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasSuffix(r.URL.Path, "/portforward") {
			w.Header().Set("Content-Type", "application/json")
			_ = json.NewEncoder(w).Encode(corev1.PodList{
				TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "PodList"}, Items: []corev1.Pod{{ObjectMeta: metav1.ObjectMeta{Name: "watcher"}}},
			})
			return
		}
		upgrader := websocket.Upgrader{Subprotocols: []string{protocols.WebsocketsSPDYTunnelingPortForwardV1}}
		socket, err := upgrader.Upgrade(w, r, nil) // refuses SPDY
		if err != nil {
			return
		}
		connection, err := spdy.NewServerConnection(portforward.NewTunnelingConnection("server", socket), newStream)
		if err != nil {
			t.Error(err)
			return
		}
		<-connection.CloseChan()
	}))
	defer server.Close()
	err := kubeclient.Through(t.Context(), kubeconfig(t, &rest.Config{Host: server.URL}), "west", func(address string) error {
		response, err := http.Get("http://" + address)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		text, err := io.ReadAll(response.Body)
		require.Equal(t, "well", string(text))
		return err
	})
	require.NoError(t, err)
}
