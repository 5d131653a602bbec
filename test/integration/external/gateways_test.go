package external

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/need"
	"github.com/isthmus-dns/isthmus/test/lib/uniq"
)

// TestOwnCoreDNS follows that section of docs/gateways.md, with faster health checks.
func TestOwnCoreDNS(t *testing.T) {
	createNetwork(t)
	need.Program(t, "dig")
	text, err := os.ReadFile(filepath.Join("..", "..", "..", "docs", "gateways.md"))
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(text), "\n## With your own CoreDNS\n")
	blocks := regexp.MustCompile("(?s)(?:```\\w+|~~~ corefile)\n(.*?)(?:```|~~~)").FindAllStringSubmatch(section, -1)
	require.Len(t, blocks, 6)
	pki, corefile, counting, shown := blocks[0][1], blocks[3][1], blocks[4][1], blocks[5][1]

	home, binary := t.TempDir(), cluster.Binary(t)
	dir := filepath.Join(home, ".config", "isthmus")
	shell(t, home, "isthmus() { "+binary+" \"$@\"; }\n"+pki)
	start := func(site, name, args string) {
		cluster.Program(t, home, name, "ip", "netns", "exec", site,
			"sh", "-ec", "mount -t tmpfs state /var/lib/isthmus; cd "+dir+"; exec "+binary+" "+args).Start()
	}

	machine(t, "192.0.2.20:80")
	eastBalancer := machine(t, "198.51.100.20:80")
	for site, config := range map[string]string{"west": blocks[1][1], "east": blocks[2][1]} {
		config += "health: {interval: 500ms, timeout: 500ms}\n"
		require.NoError(t, os.WriteFile(filepath.Join(dir, site+".yaml"), []byte(config), 0o600))
		start(site, site, "watch -c "+site+".yaml")
	}
	require.NoError(t, os.WriteFile(filepath.Join(dir, "Corefile"), []byte(corefile), 0o600))
	start("west", "coredns", "dns --conf Corefile")

	inWest := func(line string) string {
		out, _ := exec.Command("ip", "netns", "exec", "west", "sh", "-c", line).CombinedOutput() // the output has the error
		return string(out)
	}
	uniq.Await(t, shown, func() string { return inWest(counting) })
	inline := func(program string) string {
		return regexp.MustCompile("`(" + program + " .*?)`").FindStringSubmatch(section)[1]
	}
	require.Regexp(t, `Address: (192\.0\.2|198\.51\.100)\.20`, inWest(inline("nslookup")))
	require.Regexp(t, `"east: in .* share=20%`, inWest(inline("dig")))

	eastBalancer.Close()
	uniq.Await(t, "500 192.0.2.20\n", func() string { return inWest(counting) })
}
