package pathhealth

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDelayInWords(t *testing.T) {
	const wait = ", and its clients wait for isthmus.dev/failover-delay"
	const shorten = "to end the wait, set isthmus.dev/failover-delay=1s on the standby"
	for _, tt := range []struct {
		delay        Delay
		text, remedy string
	}{
		{Delay{}, "it fails", ""},
		{Delay{Phase: Standing}, "it fails", ""},
		{Delay{AwaitsPods, 3723}, "no Pod is ready" + wait + " until 01:02:03 UTC", "to move them now, set isthmus.dev/weight=0 there"},
		{Delay{AwaitsRecovery, 60}, "it fails" + wait + " until 00:01:00 UTC", shorten},
		{
			Delay{Phase: AwaitsRecovery},
			"it fails" + wait, "to end the wait, repair the route to it, or give the standby its isthmus.dev/priority",
		},
		{Delay{Phase: AwaitsTable}, "its primary may be among the missing clusters" + wait, shorten},
	} {
		require.Equal(t, tt.text, tt.delay.Explain("it fails"))
		require.Equal(t, tt.remedy, tt.delay.Remedy())
		require.Equal(t, tt.remedy != "", tt.delay.IsRunning())
	}
}

func TestInheritedWaitLastsAsLongAsItsFailure(t *testing.T) {
	inherited := Wait{Until: 9, IsInherited: true}
	for name, tt := range map[string]struct {
		verdict  ClusterVerdict
		earlier  Wait
		wantKept bool
	}{
		"in the first round":            {ClusterVerdict{IsFirstRound: true}, inherited, true},
		"while a path is undecided":     {ClusterVerdict{Paths: pathIs(Undecided)}, inherited, true},
		"while the Pods are undecided":  {ClusterVerdict{Endpoints: Undecided}, inherited, true},
		"once all is checked":           {ClusterVerdict{Paths: pathIs(Up), Endpoints: Up}, inherited, false},
		"the same watcher has ended it": {ClusterVerdict{IsFirstRound: true}, Wait{Until: 9}, false},
	} {
		t.Run(name, func(t *testing.T) {
			tt.verdict.Waits = map[string]Wait{}
			tt.verdict.Inherit(&ClusterVerdict{Paths: pathIs(Down), Endpoints: Down, Waits: map[string]Wait{"db": tt.earlier}})
			require.Equal(t, tt.wantKept, tt.verdict.Waits["db"] == tt.earlier)
		})
	}
}

func TestClientsDoNotReturnToAnExportThatTheyHaveLeft(t *testing.T) {
	again := Wait{Until: 9, IsSinceStart: true}
	over := Wait{State: Over, IsSinceStart: true}
	for name, tt := range map[string]struct {
		earlier, now, want Wait
		wasHeld, wantHeld  bool
	}{
		"a new watcher begins the wait again": {earlier: Wait{State: Over, IsInherited: true}, now: again, want: over},
		"it seeks the proof again":            {earlier: Wait{State: Over}, now: over, want: over},
		"some ports had left": {
			earlier: Wait{State: OverForPorts}, now: again, want: Wait{State: OverForPorts, IsSinceStart: true},
		},
		"more has failed since":          {earlier: Wait{State: OverForPorts}, now: over, want: over, wantHeld: true},
		"it has worked in between":       {earlier: Wait{State: Over}, now: Wait{Until: 9}, want: Wait{Until: 9}, wantHeld: true},
		"the wait was running":           {earlier: Wait{Until: 5, IsInherited: true}, now: again, want: again, wantHeld: true},
		"an earlier watcher had held it": {earlier: Wait{State: Over, WasHeld: true}, now: again, want: again, wantHeld: true},
		"no standby had taken over":      {earlier: Wait{State: Over}, wasHeld: true, now: again, want: again, wantHeld: true},
	} {
		t.Run(name, func(t *testing.T) {
			v := &ClusterVerdict{IsFirstRound: true, Waits: map[string]Wait{"db": tt.now}, Held: map[string]bool{"db": true}}
			v.Inherit(&ClusterVerdict{Waits: map[string]Wait{"db": tt.earlier}, Held: map[string]bool{"db": tt.wasHeld}})
			require.Equal(t, tt.want, v.Waits["db"])
			require.Equal(t, tt.wantHeld, v.Held["db"])
		})
	}
}
