package main

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/status/api"
	"github.com/isthmus-dns/isthmus/internal/status/survival"
)

// keptNames are the names whose traffic a drain does not move, as NAMESPACE/NAME, by what keeps them.
type keptNames map[survival.Keeper][]string

// describeKept prints what a drain has not moved, and returns the clause that limits its claim. It runs after the drain, so that it
// can neither delay nor prevent that.
func describeKept(ctx context.Context, out io.Writer, client *api.Client, cluster string, flags []string) (except string) {
	kept, err := findKept(ctx, client, cluster)
	kept.print(out, cluster)
	switch {
	case err != nil:
		command := formatCommand("failover check --without "+cluster, flags...)
		_, _ = fmt.Fprintf(out, "warning: cannot list all that stays in %s: %v. Run `%s`\n", cluster, err, command)
		return " where possible"
	case len(kept) > 0:
		return ", except for the names above"
	}
	return ""
}

func findKept(ctx context.Context, client *api.Client, cluster string) (keptNames, error) {
	kept := keptNames{}
	err := client.Failover(ctx, api.FailoverQuery{Without: []string{cluster}}, func(page survival.Page) {
		for _, n := range page.Names {
			namespace, name := discovery.Key(n.Service).Split()
			if path := namespace + "/" + name; n.KeptBy != "" && !slices.Contains(kept[n.KeptBy], path) {
				kept[n.KeptBy] = append(kept[n.KeptBy], path)
			}
		}
	})
	return kept, err
}

// keeperHeadings are in the order of printing. Each has the cluster as its operand.
var keeperHeadings = []struct {
	keeper survival.Keeper
	format string
}{
	{survival.KeptByNoAlternative, "warning: no other cluster can serve these services. They keep their traffic, and fail if you stop %s:"},
	{
		survival.KeptByRule,
		"warning: a VirtualService sends requests for these services only to %s. Add their .global name to its route, " +
			survival.AsStandby + ":",
	},
	{survival.KeptByOwnPods, "warning: the ordinary names of these Services stay on their ready Pods in %s. To move them, run `isthmus failover enable --routed`, or scale the Pods to zero:"},
	{
		survival.KeptUnlessHidden,
		"note: isthmus.dev/clients may hide remote exports of these services from %[1]s. Run `isthmus failover check --without %[1]s` in their clients' clusters:",
	},
}

func (k keptNames) print(out io.Writer, cluster string) {
	for _, heading := range keeperHeadings {
		if len(k[heading.keeper]) > 0 {
			_, _ = fmt.Fprintf(out, heading.format+"\n", cluster)
		}
		for _, name := range k[heading.keeper] {
			_, _ = fmt.Fprintf(out, "  %s\n", name)
		}
	}
}
