package manifest

import (
	"cmp"
	"fmt"
	"log/slog"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
	"github.com/isthmus-dns/isthmus/internal/routing/istio"
)

// maxAlike is how many objects get a line for the same finding. One more line counts the others.
const maxAlike = 5

// judgeRules says how far each routing object of a stopped source applies.
func judgeRules(source *kube.Source, settings kube.Settings, records []*discovery.Service) []*istio.Use {
	cluster := *settings.Cluster
	cluster.Name = cmp.Or(cluster.Name, "local")
	table := discovery.NewTable()
	table.Apply(cluster.Name, discovery.Update{Whole: true, Cluster: &cluster, Services: records}, discovery.Version{Epoch: 1})
	policy, _ := settings.Routing.Encode() // the configuration has been validated
	viewer := &discovery.Viewer{Cluster: cluster.Name, Routing: policy}
	decider := answer.New(answer.Source{
		Table: table, Viewer: func() *discovery.Viewer { return viewer }, Gateways: func() *discovery.GatewayStates { return nil },
	}, slog.New(slog.DiscardHandler))
	return source.CheckRules(cluster.Name, table, func(service discovery.Key) bool {
		e := table.Lookup(service)
		return e == nil || decider.PerRequest(e) // a remote cluster may export it
	})
}

// likeness is what the findings of a group have in common.
type likeness struct {
	kind     string
	state    istio.State
	code     finding.Code
	severity finding.Severity
	word     finding.Word
	text     string // empty if their texts may differ
}

// group limits the lines for findings that are alike.
type group struct {
	listed  int      // objects
	last    objectID // the last listed object
	index   int      // of its finding
	omitted []string // names of the other objects
}

// admits reports whether an object gets a line.
func (g *group) admits(id objectID, limit int) bool {
	return g.last == id || g.listed < limit
}

// list records the line of an object.
func (g *group) list(id objectID, index int) {
	if g.last != id {
		g.listed++
	}
	g.last, g.index = id, index
}

// locateUses returns the problems of the routing objects, and what else there is to say about each.
func (f *directory) locateUses(uses []*istio.Use) (problems, others []Problem) {
	equal, similar := map[likeness]*group{}, map[likeness]*group{}
	bySeverity := map[finding.Severity]map[objectID][]finding.Finding{finding.Problem: {}, finding.Note: {}}
	for _, u := range uses {
		id, all := objectID{u.Kind, u.Namespace, u.Name}, u.Findings
		if len(all) == 0 {
			all = []finding.Finding{{Severity: finding.Note, Text: string(istio.Applied)}}
		}

		for _, found := range all {
			key := likeness{u.Kind, u.State, found.Code, found.Severity, found.Subject.Word, ""}
			sameCode := groupOf(similar, key)
			key.text = found.Error()
			sameText := groupOf(equal, key)

			listed := bySeverity[found.Severity]
			switch {
			case !sameText.admits(id, maxAlike):
				sameText.omitted = append(sameText.omitted, u.Namespace+"/"+u.Name)
			case !sameCode.admits(id, maxProblems): // a text that names a service differs for each of thousands of objects
				sameCode.omitted = append(sameCode.omitted, u.Namespace+"/"+u.Name)
			default:
				sameText.list(id, len(listed[id]))
				sameCode.list(id, len(listed[id]))
				listed[id] = append(listed[id], found)
			}
		}
	}

	nameOmitted := func(groups map[likeness]*group, lead string) {
		for key, g := range groups {
			if len(g.omitted) > 0 {
				last := &bySeverity[key.severity][g.last][g.index]
				last.Text = fmt.Sprintf("%s. %s %s", last.Error(), lead, finding.JoinFirst(slices.Compact(g.omitted)))
				last.Remedy = ""
			}
		}
	}
	nameOmitted(equal, "The same goes for")
	nameOmitted(similar, "More findings of this kind are not shown, for")

	return f.locateFindings(bySeverity[finding.Problem], nil), f.locateFindings(bySeverity[finding.Note], nil)
}

// groupOf returns the group with a key, and creates it if necessary.
func groupOf(groups map[likeness]*group, key likeness) *group {
	if groups[key] == nil {
		groups[key] = &group{}
	}
	return groups[key]
}
