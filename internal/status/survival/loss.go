package survival

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
	"github.com/isthmus-dns/isthmus/internal/routing/serving"
)

// A standby helps only if something notices that the serving cluster is lost. A remote one cannot say so itself.

// codeUnnoticed is the code of the finding that nothing would.
const codeUnnoticed = "unnoticed"

// notice says whether clients would leave a remote backend if its cluster were lost.
type notice struct {
	// obstacle says why they would not, and remedy what would change that. Both are empty if they would.
	obstacle, remedy string
	// limit qualifies a yes.
	limit string
}

// noticeLoss judges by the checks that are running.
func (p *Plan) noticeLoss(u *use, b serving.Backend) notice {
	isSeenByTunnel := !b.Direct && u.query.Port.Protocol == discovery.TCP && !b.Holds
	if isSeenByTunnel || p.Health.View == nil {
		return notice{}
	}

	var coverage pathhealth.Coverage
	if p.Health.Coverage != nil {
		coverage = p.Health.Coverage(b.Cluster)
	}
	remedy := "give it a TCP port, at a gateway whose check is not `none`"
	switch isDirect := b.Export.Candidate.Reach == locality.ByEndpoint; {
	case isDirect && route.HasExternalEndpoints(b.Export.Service):
		remedy = "if its servers would be lost too, export them from another cluster instead, with isthmus.dev/check"
	case isDirect:
		remedy = "let the watchers of " + p.Local + " connect to its endpoints"
	}

	export := discovery.Candidate{Cluster: b.Cluster, Service: b.Export.Service}
	hasAlternative := slices.ContainsFunc(u.after.Backends, func(after serving.Backend) bool { return after.Obstacle == serving.None })

	switch cause := p.Health.View.ForecastLoss(export, coverage, hasAlternative); {
	case cause == pathhealth.NoCause:
		return notice{obstacle: "no health check would notice its loss", remedy: remedy}
	case cause == pathhealth.HeldForOneWriter:
		const obstacle = "only heartbeats would show its loss, and they never move a service with priorities or a failover delay"
		return notice{obstacle: obstacle, remedy: remedy}
	case cause == pathhealth.NoAlternative:
		const obstacle = "only heartbeats would show its loss, and they move no traffic to a drained cluster"
		return notice{obstacle: obstacle, remedy: "undo the drain, or " + remedy}
	case cause == pathhealth.ClusterLost:
		return notice{limit: "within 45 s, because only heartbeats can tell"}
	case cause != pathhealth.CheckFailed && p.mayHaveOneWriter(b): // a new watcher has not seen the path or the sample reply
		return notice{limit: "retire it before the local watchers restart, or new agents and virtual IPs return to it"}
	case cause == pathhealth.CheckFailed && coverage.SlowestNotice > 0:
		return notice{limit: fmt.Sprintf("its checks take turns, so a single dead gateway may stay for %s", coverage.SlowestNotice)}
	}
	return notice{}
}

func (p *Plan) mayHaveOneWriter(b serving.Backend) bool {
	x := p.world.Source.Exports(serving.Target{Service: b.Target.Service})
	return x != nil && x.MayHaveOneWriter
}

func (p *Plan) isRemote(b serving.Backend) bool { return b.Cluster != p.Local && b.Export != nil }

// addUnnoticed reports the lost clusters that would keep the clients of a use, although it has a standby.
func (j *judgement) addUnnoticed(u *use) {
	for _, b := range u.lostBackends() {
		if !j.isRemote(b) {
			continue
		}
		n := j.noticeLoss(u, b)
		if n.obstacle == "" {
			continue
		}

		f := Finding{Result: Fails, Code: codeUnnoticed, Cluster: b.Cluster, Text: b.Cluster + ": " + n.obstacle, Remedy: n.remedy}
		if route.HasExternalEndpoints(b.Export.Service) { // it may outlive the cluster that lists it
			f.Result = Warning
		}
		j.add(f)
	}
}

// forecastRemoteLoss returns the worst case among the remote clusters that serve the name. isServed is false if none does.
func (p *Plan) forecastRemoteLoss() (worst notice, isServed bool) {
	for i := range p.uses {
		for _, b := range p.uses[i].now.Clusters() {
			if !b.Serves() || !p.isRemote(b) {
				continue
			}

			isServed = true
			n := p.noticeLoss(&p.uses[i], b)
			if n.obstacle != "" {
				return n, true
			}
			worst.limit = cmp.Or(worst.limit, n.limit)
		}
	}
	return worst, isServed
}
