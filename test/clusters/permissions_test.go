package clusters

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// permission is a line of `kubectl auth can-i --list`: the resource, its names ("" for all), and the sorted verbs.
type permission struct{ what, names, verbs string }

// permissionLine has resources, URLs, names of resources, and verbs.
var permissionLine = regexp.MustCompile(`^(\S*)\s+\[(.*?)\]\s+\[(.*?)\]\s+\[(.*?)\]$`)

// canI lists the permissions of one of the product's ServiceAccounts.
func (c *cluster) canI(t testing.TB, account string) (all []permission) {
	t.Helper()
	out := c.kubectl(t, "-n isthmus auth can-i --list --as=system:serviceaccount:isthmus:"+account)
	lines := strings.Split(strings.TrimSpace(out), "\n")
	for _, line := range lines[1:] {
		m := permissionLine.FindStringSubmatch(line)
		require.NotNil(t, m, line)
		verbs := strings.Fields(m[4])
		slices.Sort(verbs)
		all = append(all, permission{m[1] + m[2], m[3], strings.Join(verbs, " ")})
	}
	return all
}

// permissions parses the manual's RBAC tables for the base, Pod identity and imports, which have fixed-width columns.
func (m manual) permissions(t testing.TB) (all []permission) {
	t.Helper()
	const names, verbs = len("RESOURCES                                        "), len("RESOURCES                                        RESOURCE NAMES       ")
	_, list, found := strings.Cut(string(m), "# RBAC permissions\n")
	require.True(t, found)
	for _, table := range strings.Split(list, "```\nRESOURCES")[1:4] {
		table, _, _ = strings.Cut(table, "```")
		for _, line := range strings.Split(strings.TrimSpace(table), "\n")[1:] {
			if p := (permission{strings.TrimSpace(line[:names]), strings.TrimSpace(line[names:verbs]), line[verbs:]}); !slices.Contains(all, p) {
				all = append(all, p)
			}
		}
	}
	return all
}

// testPermissions checks that each ServiceAccount has exactly the documented permissions, besides those of every account.
func testPermissions(t *testing.T, f *fleet) {
	want := readManual(t, "../docs/security.md").permissions(t)
	require.NotEmpty(t, want)
	for _, c := range f.clusters {
		everyone := c.canI(t, "nobody")
		more := func(account string) []permission {
			return slices.DeleteFunc(c.canI(t, account), func(r permission) bool { return slices.Contains(everyone, r) })
		}
		require.ElementsMatch(t, want, more("isthmus-watcher"), c.name)
		require.Empty(t, more("isthmus-agent"), c.name)
		require.Empty(t, more("isthmus-tunnel"), c.name)
	}
}
