//go:build integration

package deploy_test

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/freeport"
	"github.com/isthmus-dns/isthmus/test/lib/logbuffer"
	"github.com/isthmus-dns/isthmus/test/lib/need"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// TestStubsStart checks that the CoreDNS of the oldest supported Kubernetes starts with each stub.
func TestStubsStart(t *testing.T) {
	binDir := need.Path(t, "ISTHMUS_COREDNS", "coredns")
	forms := map[string]string{"global.corefile": stub(t, "10.96.0.53")}
	for _, file := range []string{"aks.yaml", "k3s.yaml"} {
		var config struct{ Data map[string]string }
		readYAML(t, filepath.Join("stub", file), &config)
		forms[file] = config.Data["isthmus.server"]
	}
	for name, text := range forms {
		t.Run(name, func(t *testing.T) {
			address := freeport.Addr(t)
			_, port, err := net.SplitHostPort(address)
			require.NoError(t, err)
			file := filepath.Join(t.TempDir(), "Corefile")
			text = strings.Replace(text, "global:53 {", "global:"+port+" {\n    bind 127.0.0.1", 1)
			require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
			server := exec.CommandContext(t.Context(), filepath.Join(binDir, "1.10.1"), "-conf", file)
			var log logbuffer.Buffer
			server.Stdout, server.Stderr = &log, &log
			require.NoError(t, server.Start())
			t.Cleanup(func() { _ = server.Wait() })
			wait.Within(t, 30*time.Second, func(try wait.Try) {
				_, err := dns.Exchange(new(dns.Msg), address)
				require.NoError(try, err)
			}, "%s\n%s", text, &log)
		})
	}
}
