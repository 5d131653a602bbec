package clusters

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/clusters/probe"
)

// TestTally checks that the tally detects wrong answers. It needs no cluster.
func TestTally(t *testing.T) {
	began := time.Now()
	for _, tt := range []struct {
		name        string
		answers     []string
		want        []string
		wrong, lost int
	}{
		{name: "right", answers: []string{"a", "a"}, want: []string{"a", "a"}},
		{name: "moved", answers: []string{"a", "b", "b"}, want: []string{"a", "b"}},
		{name: "back again", answers: []string{"a", "b", "a"}, want: []string{"a", "b"}, wrong: 1},
		{name: "there and back", answers: []string{"a", "b", "a"}, want: []string{"a", "b", "a"}},
		{name: "unknown", answers: []string{"a", "c", "b"}, want: []string{"a", "b"}, wrong: 1},
		{name: "denied", answers: []string{probe.NXDomain, probe.NoData}, want: []string{"a"}, wrong: 2},
		{name: "lost", answers: []string{probe.Lost, "a", probe.Lost + " SERVFAIL"}, want: []string{"a"}, lost: 2},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var runs []probe.Run
			for i, answer := range tt.answers {
				at := began.Add(time.Duration(i) * time.Second)
				runs = append(runs, probe.Run{Via: probe.Agent, Name: "x.", Answer: answer, From: at, To: at, First: at, Count: 1})
			}
			// Results after the end are ignored.
			late := began.Add(time.Hour)
			runs = append(runs, probe.Run{Via: probe.Agent, Name: "x.", Answer: "z", From: late, To: late, Count: 1})

			var got tally
			got.add(prober{}, runs, began.Add(time.Minute), wants{"x.": tt.want})
			require.Equal(t, len(tt.answers), got.queries)
			require.Equal(t, tt.wrong, got.wrong)
			require.Equal(t, tt.lost, got.lost)
			require.Len(t, got.examples, tt.wrong+tt.lost)
		})
	}
}

// TestTallyOfOverlappingQueries checks until when a query may get the previous answer.
func TestTallyOfOverlappingQueries(t *testing.T) {
	began := time.Now()
	arrived := began.Add(time.Second)
	for _, tt := range []struct {
		name, via string
		sent      time.Duration // after the newer answer arrived
		wrong     int
	}{
		{"under way at the same time", probe.Agent, -time.Millisecond, 0},
		{"the same agent goes back", probe.Agent, time.Millisecond, 1},
		{"another agent", probe.Resolver, agentSkew / 2, 0},
		{"another agent lags", probe.Resolver, 2 * agentSkew, 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			sent := arrived.Add(tt.sent)
			var got tally
			got.add(prober{}, []probe.Run{
				{Via: tt.via, Name: "x.", Answer: "new", From: began, To: began, First: arrived, Count: 1},
				{Via: tt.via, Name: "x.", Answer: "old", From: sent, To: sent, First: sent, Count: 1},
			}, began.Add(time.Minute), wants{"x.": {"old", "new"}})
			require.Equal(t, tt.wrong, got.wrong)
		})
	}
}

// TestManual: the commands that the installation types are found.
func TestManual(t *testing.T) {
	s := readSteps(t, readManual(t, "README.md"))
	require.NotEmpty(t, s.once)
	require.NotEmpty(t, s.address)
	require.NotEmpty(t, s.rest)
	for _, line := range s.once {
		require.Contains(t, line, "isthmus pki ")
	}
}
