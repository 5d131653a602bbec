package pki

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// Secrets returns a cluster's Secrets as YAML for kubectl apply: isthmus-watcher-tls, isthmus-agent-tls and isthmus-tunnel-tls. Like
// cert-manager's, they have the type kubernetes.io/tls and contain the CA certificate. They never contain the CA key.
func (f Dir) Secrets(cluster, namespace string) ([]byte, error) {
	for what, name := range map[string]string{"cluster": cluster, "namespace": namespace} {
		if err := discovery.ValidLabel(name); err != nil {
			return nil, fmt.Errorf("%s %q %w", what, name, err)
		}
	}
	ca, err := os.ReadFile(f.CA())
	if err != nil {
		return nil, addMissingCAHint(err)
	}
	if err := checkKeyCount(f.CA(), ca, 0); err != nil {
		return nil, err
	}
	var out bytes.Buffer
	for _, role := range trust.Roles() {
		cert, err := f.readIssued(f.Cert(cluster, role), cluster, 0)
		if role == trust.Tunnel && errors.Is(err, fs.ErrNotExist) { // Stored data: 335541a has issued none.
			fmt.Fprintf(&out, "# No Secret isthmus-tunnel-tls: %v\n", err)
			continue
		}
		if err != nil {
			return nil, err
		}
		key, err := f.readIssued(f.Key(cluster, role), cluster, 1)
		if err != nil {
			return nil, err
		}
		text, err := yaml.Marshal(corev1.Secret{
			TypeMeta:   metav1.TypeMeta{APIVersion: "v1", Kind: "Secret"},
			ObjectMeta: metav1.ObjectMeta{Name: "isthmus-" + string(role) + "-tls", Namespace: namespace},
			Type:       corev1.SecretTypeTLS,
			Data:       map[string][]byte{"tls.crt": cert, "tls.key": key, "ca.crt": ca},
		})
		if err != nil {
			return nil, fmt.Errorf("secret of the %s: %w", role, err)
		}
		out.WriteString("---\n")
		out.Write(text)
	}
	return out.Bytes(), nil
}

func (f Dir) readIssued(file, cluster string, keys int) ([]byte, error) {
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w: create it with isthmus pki issue --dir %s --cluster %s", err, f, cluster)
	}
	if err != nil {
		return nil, err
	}
	return text, checkKeyCount(file, text, keys)
}

// checkKeyCount refuses a file with more private keys than expected. Files are copied whole, and a bundle may include the CA's key.
func checkKeyCount(file string, text []byte, keys int) error {
	if bytes.Count(text, []byte("PRIVATE KEY-----")) > 2*keys { // BEGIN and END
		return fmt.Errorf("%s contains a private key that does not belong there, and would be copied to the cluster: remove it from the file", file)
	}
	return nil
}
