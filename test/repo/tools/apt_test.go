// Package tools tests the scripts in test/tools.
package tools

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// fakeAptGet does what a server's package does: it enables the unit, and starts it unless the policy forbids that.
const fakeAptGet = `#!/bin/sh
[ "$1" = install ] || exit 0
echo named.service enabled >>units
usr/sbin/policy-rc.d named.service start
[ $? = 101 ] || echo start named.service
exit $APT_STATUS
`

const fakeSystemctl = `#!/bin/sh
if [ "$1" = list-unit-files ]; then cat units; else echo "$@"; fi
`

func TestAptInstallStartsNoService(t *testing.T) {
	const policy = "usr/sbin/policy-rc.d"
	script, err := filepath.Abs("../../tools/apt-install")
	require.NoError(t, err)

	for name, tc := range map[string]struct{ status, policy string }{
		"success":         {status: "0"},
		"failure":         {status: "100"},
		"existing policy": {status: "0", policy: "#!/bin/sh\nexit 101 # the administrator's\n"},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			t.Chdir(root)
			require.NoError(t, os.MkdirAll("run/systemd/system", 0o700))
			require.NoError(t, os.MkdirAll("usr/sbin", 0o700))
			require.NoError(t, os.WriteFile("apt-get", []byte(fakeAptGet), 0o700))
			require.NoError(t, os.WriteFile("systemctl", []byte(fakeSystemctl), 0o700))
			require.NoError(t, os.WriteFile("units", []byte("cron.service enabled\nssh.service enabled\n"), 0o600))
			if tc.policy != "" {
				require.NoError(t, os.WriteFile(policy, []byte(tc.policy), 0o700))
			}

			cmd := exec.Command(script, "bind9")
			cmd.Env = []string{"PATH=" + root + ":" + os.Getenv("PATH"), "DPKG_ROOT=" + root, "APT_STATUS=" + tc.status}
			out, err := cmd.CombinedOutput()
			require.Equal(t, tc.status == "0", err == nil, "%v: %s", err, out)
			require.Equal(t, "disable --now named.service\n", string(out))

			left, _ := os.ReadFile(policy)
			require.Equal(t, tc.policy, string(left))
		})
	}
}
