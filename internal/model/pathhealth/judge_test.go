package pathhealth

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func ago(seconds int64) time.Time { return time.Unix(1e9-seconds, 0) }

// observe makes observations from words such as shop/a:stopped, which are an owner, a service and what its checks have seen. The owners
// pod and gossip are samples, and external has external services.
func observe(words string) (all []*Observation) {
	histories := map[string]Observation{
		"replies":  {CheckedAt: ago(1), RepliedAt: ago(1)},
		"accepts":  {CheckedAt: ago(1), RepliedAt: ago(1), IsHollow: true},
		"waits":    {CheckedAt: ago(9), RepliedAt: ago(9)},
		"doubtful": {CheckedAt: ago(3), RepliedAt: ago(8), SilentSince: ago(3)},
		"stopped":  {CheckedAt: ago(2), RepliedAt: ago(12), SilentSince: ago(7), IsSilent: true},
		"dead":     {CheckedAt: ago(2), RepliedAt: ago(605), SilentSince: ago(600), IsSilent: true},
		"blocked":  {CheckedAt: ago(2), SilentSince: ago(600), IsSilent: true},
		"noRoute":  {HasNoRoute: true},
		"new":      {},
	}
	for i, word := range strings.Fields(words) {
		owner, rest, _ := strings.Cut(word, "/")
		o := histories[rest[2:]]
		o.Addr = netip.AddrFrom4([4]byte{192, 0, 2, byte(i)})
		o.Origin = &Origin{Owner: owner, Service: int(rest[0]), Role: map[string]Role{"pod": Endpoint, "gossip": GossipAddress}[owner]}
		if owner == "external" {
			o.Kind = External
		}
		all = append(all, &o)
	}
	return all
}

func TestJudgePath(t *testing.T) {
	for words, want := range map[string]PathVerdict{
		"shop/a:stopped bank/b:stopped":                {Down, Scope{All: true}},
		"shop/a:stopped bank/b:dead":                   {Down, Scope{All: true}},
		"shop/a:stopped bank/b:stopped shop/c:waits":   {Down, Scope{All: true}},
		"shop/a:stopped shop/b:stopped bank/c:waits":   {Down, Scope{Owner: "shop"}},
		"shop/a:stopped bank/b:stopped shop/c:replies": {State: Up},
		"shop/a:dead bank/b:dead shop/c:waits":         {State: Up},
		"shop/a:dead bank/b:dead shop/c:doubtful":      {State: Up},
		"shop/a:stopped shop/a:stopped":                {State: Silent},
		"shop/a:stopped bank/b:blocked":                {State: Silent},
		"external/a:stopped external/b:stopped":        {State: Silent},
		"shop/a:blocked bank/b:blocked":                {State: Undecided},
		"shop/a:noRoute bank/b:new":                    {State: NoRoute},
	} {
		all := observe(words)
		got := Judge(Input{Observations: all, Period: 5 * time.Second, TakesTurns: true})
		require.Equal(t, want, got.Paths[all[0].Path()], words)
	}
}

func TestJudgeEndpointsAndCluster(t *testing.T) {
	for _, tt := range []struct {
		words              string
		heartbeat          Heartbeat
		endpoints, cluster State
	}{
		{"", HeartbeatStopped, NotChecked, Down},
		{"", HeartbeatUnknown, NotChecked, Undecided},
		{"shop/a:replies", HeartbeatStopped, NotChecked, Up},
		{"shop/a:accepts", HeartbeatStopped, NotChecked, Down},
		{"shop/a:new", HeartbeatStopped, NotChecked, Undecided},
		{"external/a:replies", HeartbeatStopped, NotChecked, Down},
		{"pod/a:replies shop/b:stopped gossip/a:stopped", HeartbeatStopped, Up, Up},
		{"pod/a:stopped gossip/a:stopped", HeartbeatRecent, Down, Up},
		{"pod/a:stopped pod/a:new gossip/a:stopped", HeartbeatRecent, Undecided, Up},
		{"pod/a:stopped gossip/a:accepts", HeartbeatRecent, Silent, Up},
		{"pod/a:stopped gossip/a:accepts", HeartbeatStopped, Down, Down},
		{"pod/a:dead gossip/a:stopped", HeartbeatRecent, Undecided, Up},
		{"pod/a:blocked gossip/a:blocked", HeartbeatRecent, Silent, Up},
		{"pod/a:stopped gossip/a:replies", HeartbeatStopped, Silent, Up},
		{"pod/a:stopped gossip/a:blocked", HeartbeatRecent, Silent, Up},
		{"pod/a:stopped", HeartbeatStopped, Down, Down},
		{"pod/a:blocked gossip/a:stopped", HeartbeatStopped, Undecided, Down},
	} {
		got := Judge(Input{Observations: observe(tt.words), Heartbeat: tt.heartbeat, Period: 5 * time.Second, Now: ago(0)})
		require.Equal(t, [2]State{tt.endpoints, tt.cluster}, [2]State{got.Endpoints, got.Cluster}, "%+v", tt)
	}
}

func TestNewWatcherKeepsWhatWasDown(t *testing.T) {
	lost := PathVerdict{Down, Scope{All: true}}
	for _, words := range []string{
		"shop/a:new pod/a:new gossip/a:new",
		"shop/a:blocked pod/a:blocked gossip/a:accepts",
		"shop/a:noRoute pod/a:noRoute gossip/a:noRoute",
	} {
		for _, heartbeat := range []Heartbeat{HeartbeatUnknown, HeartbeatStopped} {
			got := Judge(Input{Observations: observe(words), Heartbeat: heartbeat})
			got.Inherit(&ClusterVerdict{Endpoints: Down, Paths: map[Path]PathVerdict{{}: lost}})
			require.Equal(t, Down, got.Endpoints, words)
			require.Equal(t, lost, got.Paths[Path{}], words)
		}
	}
}
