//go:build integration

package deploy_test

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/test/lib/need"
	"github.com/isthmus-dns/isthmus/test/lib/page"
)

// secretsInFiles is a kubectl that keeps a cluster's Secrets in a file named as its context. test/clusters uses the real one.
const secretsInFiles = `kubectl() {
	case "$*" in
	*" get "*) sed -n 's/^  ca.crt: //p' $2 | head -1 | base64 -d ;;
	*" patch "*) sed "s|ca.crt: .*|ca.crt: $(echo "$*" | cut -d'"' -f6)|" $2 >next && mv next $2 ;;
	*" apply "*) cat >next && test -s next && mv next $2 ;;
	esac
}
update() { for c in west east; do isthmus pki secrets --dir $1 --cluster $c >$c; done; }
`

// rotation is an administrator's home directory, with a CA and the Secrets of west and east.
type rotation struct {
	t            *testing.T
	home, binary string
}

func newRotation(t *testing.T) rotation {
	r := rotation{t, t.TempDir(), need.Path(t, "ISTHMUS_BIN", "build")}
	r.do("isthmus pki init --dir $PKI --clusterset prod")
	r.do("isthmus pki issue --dir $PKI --cluster west; isthmus pki issue --dir $PKI --cluster east; update $PKI")
	return r
}

// try runs a script as an interactive shell would, which continues after an error.
func (r rotation) try(script string) ([]byte, error) {
	directories := documented(r.t, filepath.Join(docs, "certificates.md"), "PKI=")[0]
	cmd := exec.Command("sh", "-c", secretsInFiles+directories+"\n"+script)
	cmd.Dir = r.home
	cmd.Env = append(os.Environ(), "HOME="+r.home, "PATH="+filepath.Dir(r.binary)+string(os.PathListSeparator)+os.Getenv("PATH"))
	return cmd.CombinedOutput()
}

func (r rotation) do(script string) string {
	out, err := r.try("set -e\n" + script)
	require.NoError(r.t, err, "%s\n%s", script, out)
	return string(out)
}

func (r rotation) secrets() (all []corev1.Secret) {
	for _, text := range strings.Split(r.do("cat west east"), "---\n")[1:] {
		var secret corev1.Secret
		require.NoError(r.t, yaml.Unmarshal([]byte(text), &secret))
		all = append(all, secret)
	}
	require.Len(r.t, all, 6)
	return all
}

// follow runs steps. The Secrets before and after each must trust each other, and in the end only a new CA.
func (r rotation) follow(steps ...string) {
	old := string(r.secrets()[0].Data["ca.crt"])
	for _, step := range steps {
		before := r.secrets()
		r.do(step)
		requireMutualTrust(r.t, append(before, r.secrets()...), step)
	}

	root := r.do("cat $PKI/ca.crt")
	require.Equal(r.t, 1, strings.Count(root, "BEGIN"))
	require.NotEqual(r.t, old, root)
	for _, secret := range r.secrets() {
		require.Equal(r.t, root, string(secret.Data["ca.crt"]))
	}
	r.do("isthmus pki issue --dir $PKI --cluster west")
}

func requireMutualTrust(t *testing.T, secrets []corev1.Secret, step string) {
	for _, mine := range secrets {
		roots := x509.NewCertPool()
		require.True(t, roots.AppendCertsFromPEM(mine.Data["ca.crt"]), step)
		for _, theirs := range secrets {
			pair, err := tls.X509KeyPair(theirs.Data["tls.crt"], theirs.Data["tls.key"])
			require.NoError(t, err, step)
			_, err = pair.Leaf.Verify(x509.VerifyOptions{Roots: roots})
			require.NoError(t, err, step)
		}
	}
}

// TestCARotationCommands runs the steps in docs/certificates.md.
func TestCARotationCommands(t *testing.T) {
	text, err := os.ReadFile(filepath.Join(docs, "certificates.md"))
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(text), "\n## Rotate the root CA\n")
	section, _, _ = strings.Cut(section, "\n## ")
	var steps []string
	for _, step := range page.Steps(strings.ReplaceAll(section, "\n   ", "\n")) {
		steps = append(steps, step.Script)
	}
	require.Len(t, steps, 5)

	t.Run("with the old CA", func(t *testing.T) { newRotation(t).follow(steps...) })
	t.Run("lost CA", func(t *testing.T) {
		r := newRotation(t)
		r.do("rm -r $PKI")
		r.follow(steps...)
	})
	t.Run("skipped step", func(t *testing.T) {
		r := newRotation(t)
		for i, early := range steps[1:] {
			before := r.secrets()
			_, err := r.try(early)
			require.Error(t, err, early)
			require.Equal(t, before, r.secrets(), early)
			r.do(steps[i])
		}
	})
}
