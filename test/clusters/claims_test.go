package clusters

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/internal/status/api"
	"github.com/isthmus-dns/isthmus/internal/status/survival"
	"github.com/isthmus-dns/isthmus/internal/wake"
)

// This file compares what the commands say during a game day with what its clients see.

// claim is a command's statement that east serves a name instead of west.
type claim struct {
	command, subject string
	at               time.Time
}

const (
	// claimInterval leaves the two cores to the clusters.
	claimInterval = 4 * time.Second
	// claimWindow is how long after a claim the replies must agree with it: the TTL of a name, and a client's timeout.
	claimWindow = 7 * time.Second
)

// query decodes the JSON of a command in west. It reports false if the command has printed none, as during an outage of the API server.
func (s shop) query(ctx context.Context, line string, into any) bool {
	out, _ := s.command(ctx, strings.Fields(line+" --context west -o json")...).Output() // the exit code is 1 with any problem
	return json.Unmarshal(out, into) == nil
}

// forecast waits for the standby, and returns which names survive a fault according to the failover check. The code may be empty.
func (s shop) forecast(t *testing.T, code string) map[string]bool {
	survives := map[string]bool{}
	for _, column := range gameDayColumns {
		var report struct{ Names []survival.Name }
		await(t, waitTimeout, func() error {
			if !s.query(t.Context(), "failover check "+column.subject, &report) || len(report.Names[0].Standby) == 0 {
				return fmt.Errorf("%s has no standby before the fault: %+v", column.subject, report)
			}
			return nil
		})
		if code == "" {
			continue
		}
		i := slices.IndexFunc(report.Names[0].Faults, func(f survival.Fault) bool { return f.Code == code })
		require.GreaterOrEqual(t, i, 0, code)
		survives[column.subject] = report.Names[0].Faults[i].Survives
	}
	t.Log("the failover check says that these survive:", survives)
	return survives
}

// collectClaims runs status and explain again and again, for some time.
func (s shop) collectClaims(t *testing.T, window time.Duration) (all []claim) {
	ctx, cancel := context.WithTimeout(t.Context(), window)
	defer cancel()
	add := func(command, subject string) {
		all = append(all, claim{command: command, subject: subject, at: time.Now()})
	}
	for tick := time.Tick(claimInterval); wake.Wait(ctx, tick); {
		for _, service := range []string{"orders.shop", "front.shop", "plain.shop", "requests.shop"} {
			var e answer.Explanation
			s.query(ctx, "explain "+service, &e)
			if len(e.Candidates) > 0 && e.Candidates[0].Cluster == "east" && e.Candidates[0].Share > 0.5 {
				add("explain", service+".global")
			}
			for _, im := range e.Imports {
				if im.State == answer.ImportRemote {
					add("explain", im.Name+".svc")
				}
			}
		}
		var status api.Status
		s.query(ctx, "status", &status)
		for _, moved := range status.FailedOver {
			add("status", string(moved.Name)+".global")
		}
	}
	counts := map[string]int{}
	for _, c := range all {
		counts[c.command+" "+c.subject]++
	}
	t.Log("claims that east serves:", counts)
	return all
}

// checkClaims requires that east has served most requests to a name after each claim.
func checkClaims(t *testing.T, claims []claim, subject string, replies []reply) {
	for _, c := range claims {
		after := countReplies(slices.DeleteFunc(slices.Clone(replies), func(r reply) bool { return r.sent.Before(c.at) || r.sent.After(c.at.Add(claimWindow)) }))
		total := 0
		for n := range maps.Values(after) {
			total += n
		}
		const enough = 10 // a claim at the end of the fault has fewer
		if c.subject == subject && total >= enough {
			assert.Greater(t, after["east"], total/2, "%s has said that east serves %s at %s, but its clients saw %v", c.command, subject, c.at.Format(time.TimeOnly), after)
		}
	}
}

// drainWest also requires that the command names the one Service that will not move.
func drainWest(t *testing.T, s shop) {
	out := s.run(t, "drain west")
	require.Contains(t, out, "stay on their ready Pods in west. To move them, run `isthmus failover enable --routed`, or scale the Pods to zero:\n  shop/orders\nwest is drained")
	require.Equal(t, 1, strings.Count(out, "warning"), out)
}
