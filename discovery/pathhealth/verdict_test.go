package pathhealth

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
)

var (
	httpsPort = Port{AddrPort: netip.MustParseAddrPort("192.0.2.1:443")}
	httpsOnly = map[Port]bool{httpsPort: true}
)

// pathIs returns the paths of a cluster that has only one.
func pathIs(state State) map[Path]PathVerdict { return map[Path]PathVerdict{ipv4Path: {State: state}} }

func TestScopeCovers(t *testing.T) {
	tests := []struct {
		name  string
		scope Scope
		owner string
		want  bool
	}{
		{name: "the scope of all covers any namespace", scope: Scope{All: true}, owner: "shop", want: true},
		{name: "a namespace covers itself", scope: Scope{Owner: "shop"}, owner: "shop", want: true},
		{name: "a namespace does not cover another", scope: Scope{Owner: "shop"}, owner: "bank", want: false},
		{name: "the zero scope covers nothing, not even an empty owner", scope: Scope{}, owner: "", want: false},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			require.Equal(t, tt.want, tt.scope.Covers(tt.owner))
		})
	}
}

func TestInherit(t *testing.T) {
	lostForShop := map[Path]PathVerdict{ipv4Path: {State: Down, Lost: Scope{Owner: "shop"}}}
	allDown := &ClusterVerdict{Paths: lostForShop, Endpoints: Down, Gossip: Down, Cluster: Down}
	tests := []struct {
		name          string
		earlier       *ClusterVerdict
		verdict, want ClusterVerdict
	}{
		{
			name:    "what was down stays down while it is undecided",
			earlier: allDown,
			verdict: ClusterVerdict{Paths: pathIs(Undecided), Endpoints: Undecided, Gossip: Undecided, Cluster: Undecided},
			want:    *allDown,
		},
		{
			name:    "a path stays down while the watcher has no route to it",
			earlier: allDown,
			verdict: ClusterVerdict{Paths: pathIs(NoRoute)},
			want:    ClusterVerdict{Paths: lostForShop},
		},
		{
			name:    "what the watcher has decided replaces the earlier verdict",
			earlier: allDown,
			verdict: ClusterVerdict{Paths: pathIs(Up), Endpoints: Silent, Gossip: Up, Cluster: Up},
			want:    ClusterVerdict{Paths: pathIs(Up), Endpoints: Silent, Gossip: Up, Cluster: Up},
		},
		{
			name:    "what was up is not inherited",
			earlier: &ClusterVerdict{Paths: pathIs(Up), Endpoints: Up},
			verdict: ClusterVerdict{Paths: pathIs(Undecided), Endpoints: Undecided},
			want:    ClusterVerdict{Paths: pathIs(Undecided), Endpoints: Undecided},
		},
		{
			name:    "the first verdict inherits nothing",
			earlier: nil,
			verdict: ClusterVerdict{Cluster: Undecided},
			want:    ClusterVerdict{Cluster: Undecided},
		},
		{
			name:    "inherited failures stay during the first round of checks",
			earlier: &ClusterVerdict{Inherited: httpsOnly},
			verdict: ClusterVerdict{IsFirstRound: true},
			want:    ClusterVerdict{IsFirstRound: true, Inherited: httpsOnly},
		},
		{
			name:    "inherited failures end with the first round",
			earlier: &ClusterVerdict{IsFirstRound: true, Inherited: httpsOnly},
			verdict: ClusterVerdict{},
			want:    ClusterVerdict{},
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got := tt.verdict
			got.Inherit(tt.earlier)
			require.Equal(t, tt.want, got)
		})
	}
}

func TestHasFailed(t *testing.T) {
	otherCheck := map[Port]bool{{AddrPort: httpsPort.AddrPort, Check: 1}: true}
	tests := []struct {
		name    string
		verdict *ClusterVerdict
		want    bool
	}{
		{name: "a failure that this watcher has found counts", verdict: &ClusterVerdict{Failures: httpsOnly}, want: true},
		{name: "a failure that an earlier watcher has found counts", verdict: &ClusterVerdict{Inherited: httpsOnly}, want: true},
		{name: "another check of the port does not count", verdict: &ClusterVerdict{Failures: otherCheck}, want: false},
		{name: "nothing has failed without a verdict", verdict: nil, want: false},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			require.Equal(t, tt.want, tt.verdict.HasFailed(httpsPort))
		})
	}
}

func TestIsAnyDown(t *testing.T) {
	tests := []struct {
		name    string
		verdict *ClusterVerdict
		want    bool
	}{
		{name: "a path that is down counts", verdict: &ClusterVerdict{Paths: pathIs(Down)}, want: true},
		{name: "endpoints that are down count", verdict: &ClusterVerdict{Endpoints: Down}, want: true},
		{name: "a cluster that is down counts", verdict: &ClusterVerdict{Cluster: Down}, want: true},
		{name: "silence takes nothing out", verdict: &ClusterVerdict{Paths: pathIs(Silent), Endpoints: Silent}, want: false},
		{name: "the gossip address alone takes nothing out", verdict: &ClusterVerdict{Gossip: Down}, want: false},
		{name: "single addresses do not count", verdict: &ClusterVerdict{Failures: httpsOnly}, want: false},
		{name: "nothing is down without a verdict", verdict: nil, want: false},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			require.Equal(t, tt.want, tt.verdict.IsAnyDown())
		})
	}
}

// TestEqual compares verdicts of which any two differ, so that a change of any field is noticed.
func TestEqual(t *testing.T) {
	verdicts := func() []*ClusterVerdict {
		return []*ClusterVerdict{
			nil,
			{},
			{Paths: pathIs(Up)},
			{Paths: pathIs(Down)},
			{Endpoints: Down},
			{Gossip: Down},
			{Cluster: Down},
			{IsPartial: true},
			{IsFirstRound: true},
			{Failures: httpsOnly},
			{Inherited: httpsOnly},
			{Held: map[string]bool{"db.shop": true}},
			{Waits: map[string]Wait{"db.shop": {}}},
			{Suspects: httpsOnly},
		}
	}
	for i, a := range verdicts() {
		for j, b := range verdicts() {
			require.Equal(t, i == j, a.Equal(b), "%+v and %+v", a, b)
		}
	}
}

func TestSpares(t *testing.T) {
	listers := Listers("shop").With("bank").With("shop").With("bank,shop")
	require.Equal(t, Listers("bank,shop"), listers)

	v := &ClusterVerdict{DownOnlyFor: map[netip.Addr]Listers{node: listers}}
	require.False(t, v.Spares("shop", node))
	require.True(t, v.Spares("sho", node))
	require.True(t, v.Spares(Operator, node))
	require.False(t, v.Spares("voice", otherNode), "an assigned address is down for all")
	require.False(t, v.Equal(&ClusterVerdict{}))
}

func TestListersAreInheritedInTheFirstRound(t *testing.T) {
	earlier := &ClusterVerdict{DownOnlyFor: map[netip.Addr]Listers{node: "shop", otherNode: "shop"}}
	for isFirstRound, want := range map[bool]map[netip.Addr]Listers{
		true:  {node: "bank", otherNode: "shop"},
		false: {node: "bank"},
	} {
		v := &ClusterVerdict{IsFirstRound: isFirstRound, DownOnlyFor: map[netip.Addr]Listers{node: "bank"}}
		v.Inherit(earlier)
		require.Equal(t, want, v.DownOnlyFor)
	}
	require.Equal(t, Listers("shop"), earlier.DownOnlyFor[node], "verdicts are immutable")

	v := &ClusterVerdict{IsFirstRound: true, DownOnlyFor: map[netip.Addr]Listers{node: "bank"}}
	v.Inherit(&ClusterVerdict{})
	require.Equal(t, Listers("bank"), v.DownOnlyFor[node], "an earlier verdict may have none")
}
