//go:build integration

package release

import (
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
)

func TestAPIDiffAcceptsMoves(t *testing.T) {
	t.Parallel()
	cluster.Baseline(t, cluster.Previous) // only with the long tests, because it downloads apidiff
	script, err := filepath.Abs("apidiff")
	require.NoError(t, err)
	released := writeModule(t, map[string]string{"api/api.go": "package api\n" + sampleAPI})
	apidiff := func(dir string) (string, error) {
		command := exec.Command(script, released)
		command.Dir = dir
		out, err := command.CombinedOutput()
		return string(out), err
	}
	out, err := apidiff(writeMoved(t, "Port", "Port"))
	require.NoError(t, err, out)
	out, err = apidiff(writeMoved(t, "; Router = moved.Router", ""))
	require.Error(t, err)
	require.Contains(t, out, "Router: removed")
}
