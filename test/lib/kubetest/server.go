package kubetest

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"github.com/isthmus-dns/isthmus/test/lib/freeport"
)

// startTimeout is far above the 3 s that an API server takes on a free machine. It
// needs 10 s of processor time, of which a busy machine may give it a tenth.
const startTimeout = 5 * time.Minute

// server is the processes of an API server and its etcd. Several tests may use it in turn.
type server struct {
	binary string
	dir    string
	flags  []string
	ca     *authority
	port   string // of the API server, the same after StopAPI and StartAPI
	etcd   string // client URL
	peer   string // etcd's other URL
	store  *process
	api    *process
	admin  *rest.Config
	client kubernetes.Interface

	initial   *snapshot // nil if the server can't be reset
	isStopped bool      // by its test, as opposed to a crash
}

// startServer returns when the API server is ready.
func startServer(binary string, flags []string) (*server, error) {
	dir, err := os.MkdirTemp("", "kubetest-")
	if err != nil {
		return nil, err
	}
	s := &server{binary: binary, dir: dir, flags: flags}
	if err := s.start(); err != nil {
		s.stop()
		return nil, err
	}
	return s, nil
}

// stop ends both processes and removes their files.
func (s *server) stop() {
	s.api.kill()
	s.store.kill()
	_ = os.RemoveAll(s.dir) // it is temporary
}

func (s *server) start() error {
	if err := s.credentials(); err != nil {
		return err
	}
	if err := s.etcdURLs(); err != nil {
		return err
	}
	if err := s.startEtcd(); err != nil {
		return err
	}
	var err error
	if s.port, err = freeport.Take(); err != nil {
		return err
	}
	if s.admin, err = s.config("kubetest-admin", "system:masters"); err != nil {
		return err
	}
	if s.client, err = kubernetes.NewForConfig(s.admin); err != nil {
		return fmt.Errorf("admin client: %w", err)
	}
	return s.startAPI()
}

// credentials writes the API server's certificates and keys.
func (s *server) credentials() error {
	var err error
	if s.ca, err = newAuthority(); err != nil {
		return err
	}
	serving, err := s.ca.server()
	if err != nil {
		return err
	}
	tokens, err := s.ca.client("service-account-tokens") // only its key is used
	if err != nil {
		return err
	}
	for name, data := range map[string][]byte{
		"ca.crt": s.ca.pem, "apiserver.crt": serving.cert, "apiserver.key": serving.key, "tokens.key": tokens.key,
	} {
		if err := os.WriteFile(s.path(name), data, 0o600); err != nil {
			return fmt.Errorf("credentials: %w", err)
		}
	}
	return nil
}

func (s *server) path(name string) string { return filepath.Join(s.dir, name) }

// etcdURLs finds etcd's addresses, which stay when it is started again.
func (s *server) etcdURLs() error {
	for _, url := range []*string{&s.etcd, &s.peer} {
		port, err := freeport.Take()
		if err != nil {
			return err
		}
		*url = "http://127.0.0.1:" + port
	}
	return nil
}

func (s *server) startEtcd() error {
	var err error
	s.store, err = start(s.binary, s.path("etcd.log"), "etcd",
		"--data-dir="+s.path("etcd"),
		"--listen-client-urls="+s.etcd, "--advertise-client-urls="+s.etcd,
		"--listen-peer-urls="+s.peer, "--initial-advertise-peer-urls="+s.peer,
		"--initial-cluster=default="+s.peer,
		"--unsafe-no-fsync", "--log-level=warn")
	if err != nil {
		return err
	}
	return awaitHealthy(s.store, http.DefaultClient, s.etcd+"/health")
}

func (s *server) startAPI() error {
	var err error
	s.api, err = start(s.binary, s.path("kube-apiserver.log"), append([]string{
		"kube-apiserver",
		"--etcd-servers=" + s.etcd,
		"--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--secure-port=" + s.port,
		"--endpoint-reconciler-type=none", // the kubernetes Service refuses loopback endpoints
		"--authorization-mode=RBAC",
		"--client-ca-file=" + s.path("ca.crt"),
		"--tls-cert-file=" + s.path("apiserver.crt"), "--tls-private-key-file=" + s.path("apiserver.key"),
		"--service-account-issuer=https://kubernetes.default.svc.cluster.local",
		"--service-account-key-file=" + s.path("tokens.key"),
		"--service-account-signing-key-file=" + s.path("tokens.key"),
		"--service-cluster-ip-range=10.96.0.0/16",
		"--allow-privileged",
	}, s.flags...)...)
	if err != nil {
		return err
	}
	client, err := rest.HTTPClientFor(s.admin)
	if err != nil {
		return fmt.Errorf("admin client: %w", err)
	}
	defer client.CloseIdleConnections()
	return awaitHealthy(s.api, client, s.admin.Host+"/readyz")
}

// awaitHealthy polls a URL until it returns 200 or the process exits.
func awaitHealthy(p *process, client *http.Client, url string) error {
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
		if err != nil {
			return err
		}
		if resp, err := client.Do(req); err == nil {
			resp.Body.Close()
			if resp.StatusCode == http.StatusOK {
				return nil
			}
		}
		select {
		case <-tick.C:
		case <-p.exited:
			return fmt.Errorf("%s ended before it was ready: %s", p.name, p.tail())
		case <-ctx.Done():
			return fmt.Errorf("%s is not ready after %v: %s", p.name, startTimeout, p.tail())
		}
	}
}

func (s *server) config(user string, groups ...string) (*rest.Config, error) {
	identity, err := s.ca.client(user, groups...)
	if err != nil {
		return nil, err
	}
	return &rest.Config{
		Host: "https://127.0.0.1:" + s.port,
		TLSClientConfig: rest.TLSClientConfig{
			CAData: s.ca.pem, CertData: identity.cert, KeyData: identity.key,
		},
		QPS: -1, // a test that writes 2,000 objects must not wait for a client-side limit
	}, nil
}
