package status

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/finding"
	"github.com/isthmus-dns/isthmus/internal/status/api"
	"github.com/isthmus-dns/isthmus/routing/route"
)

// statusChecks are the checks behind `isthmus status`, most severe first. Each collects the findings of a component, or combines
// the state of several.
var statusChecks = []func(*findings){
	(*findings).checkCertificateExpired, // the cause of all that follows
	(*findings).checkRevocations,
	func(f *findings) { f.collect(f.state.DNS...) },
	(*findings).checkAddress,
	place(finding.DuplicateMember),
	place(finding.RelayUnreachable),
	(*findings).checkReachable,
	(*findings).checkPublishing,
	(*findings).checkStateSaved,
	(*findings).checkDeadNodes,
	(*findings).checkHeartbeats,
	(*findings).checkRemoteAPIServers,
	place(finding.SyncFailed),
	(*findings).checkAbsentClusters,
	(*findings).checkSeeds,
	(*findings).checkGatewayHealth,
	(*findings).checkSharedNetwork,
	(*findings).checkHeldServices,
	(*findings).checkCoverage,
	place(finding.GatewayUnresolved),
	(*findings).checkRelayedPaths,
	place(finding.NoRoute),
	(*findings).checkPorts,
	(*findings).checkFamilies,
	(*findings).checkDrained,
	(*findings).checkAddressConflicts,
	(*findings).checkManagedObjects,
	(*findings).checkImports,
	(*findings).checkImporters,
	(*findings).checkGatewaySets,
	(*findings).checkRegions,
	(*findings).checkMissingGateways,
	(*findings).checkTunnels,
	(*findings).checkBlockedPorts,
	(*findings).checkTunnelReports,
	(*findings).checkSilentTunnels,
	(*findings).checkOutdatedTunnels,
	(*findings).checkNodeReadiness,
	(*findings).collectUnplaced,
	(*findings).checkPlaintext,
	(*findings).checkIsolation,
	(*findings).checkClientRules,
	(*findings).checkIdentityGaps,
	(*findings).checkEntries,
	(*findings).checkEndpoints,
	(*findings).checkLocalServers,
	(*findings).checkUnprovenMachines,
	(*findings).checkCuts,
	(*findings).checkExports,
	(*findings).checkRules,
	(*findings).checkIdleRules,
	(*findings).checkWeights,
	(*findings).checkPublishedObjects,
	(*findings).checkCertificateRenewal,
	(*findings).checkRootKeys,
	(*findings).checkConfig,
	(*findings).findCauses,
	(*findings).checkWithdrawals,
	(*findings).checkOutages,
	(*findings).checkRequests,
	(*findings).checkHosts,
	(*findings).checkStandbys,
	(*findings).checkFailovers,
	(*findings).checkLeftBehind,
}

// place returns a check that ranks the findings of components with a code. All others come at collectUnplaced.
func place(code finding.Code) func(*findings) {
	return func(f *findings) {
		f.collect(withCode(f.unplaced, code)...)
		f.unplaced = slices.DeleteFunc(f.unplaced, func(found finding.Finding) bool { return found.Code == code })
	}
}

func (f *findings) collectUnplaced() { f.collect(f.unplaced...) }

// componentFindings returns those that are shown as they are.
func (s *State) componentFindings() []finding.Finding {
	// A failed dial matters only once the heartbeats have stopped. checkHeartbeats then gives it as the cause.
	all := slices.DeleteFunc(slices.Clone(s.Transport), func(f finding.Finding) bool {
		return f.Code == finding.CertificateRefused || f.Code == finding.HandshakeFailed || f.Code == finding.ClusterUnreachable
	})
	if s.Checks != nil {
		all = append(all, s.Checks.Findings()...)
	}
	return append(all, s.Replica...)
}

// findings collects the problems and notes of a Status.
type findings struct {
	*api.Status
	state State
	all   []finding.Finding
	// unplaced are the findings of components that are not in all yet.
	unplaced []finding.Finding
	surveyed *survey // nil until a check needs it

	causes       map[int]int       // indexes in all, by effect
	seedClusters map[string]string // which cluster was last seen at an unreachable seed
	outages      map[outage]int    // indexes in all
}

// runChecks fills in the problems and notes of an otherwise complete Status. A finding that names no cluster is about the local one.
func runChecks(s *api.Status, state State, checks ...func(*findings)) {
	s.Problems, s.Revoked = []api.Problem{}, state.Revoked
	f := findings{Status: s, state: state, causes: map[int]int{}, seedClusters: map[string]string{}}
	f.unplaced = state.componentFindings()
	for _, check := range checks {
		check(&f)
	}
	for _, i := range f.order() {
		found := f.all[i]
		p := api.Problem{
			Code: found.Code, Cluster: cmp.Or(found.Subject.Cluster, s.Cluster), Text: finding.Printable(found.Text), Remedy: found.Remedy,
		}
		if p.Consequence = f.rootOf(i) != i; p.Consequence {
			p.Remedy = f.all[f.rootOf(i)].Remedy
		}
		if found.Severity == finding.Note {
			s.Notes = append(s.Notes, p)
		} else {
			s.Problems = append(s.Problems, p)
		}
	}
}

func (f *findings) collect(all ...finding.Finding) { f.all = append(f.all, all...) }

// add records a problem with a cluster. The operand of %w becomes its cause.
func (f *findings) add(code finding.Code, cluster, remedy, format string, args ...any) {
	found := finding.New(code, format, args...)
	found.Subject.Cluster, found.Remedy = cluster, remedy
	f.collect(found)
}

// note records something that needs no action now.
func (f *findings) note(code finding.Code, cluster, remedy, format string, args ...any) {
	f.add(code, cluster, remedy, format, args...)
	f.all[len(f.all)-1].Severity = finding.Note
}

func withCode(all []finding.Finding, code finding.Code) []finding.Finding {
	return slices.DeleteFunc(slices.Clone(all), func(f finding.Finding) bool { return f.Code != code })
}

// survey is what the checks need to know about all services. Unpacking the table costs more than any check, so they share one
// scan. The others are for rare states, such as a drain, or for decisions, which packages answer and impact examine.
type survey struct {
	view  *route.View
	local *discovery.Cluster // nil until the local cluster has published its record

	clientRules clientRuleSurvey
	plaintext   plaintextSurvey
	tunnels     tunnelSurvey
	exports     exportSurvey
}

// survey scans the table at its first call.
func (f *findings) survey() *survey {
	if f.surveyed != nil {
		return f.surveyed
	}

	table := f.state.Table
	s := &survey{view: route.Of(table, f.Cluster), local: discovery.FindCluster(*table.Records(), f.Cluster)}
	s.tunnels.unknownClients = map[string]string{}
	s.exports.gatewayRemedies = map[discovery.Key]string{}
	f.surveyed = s

	table.Scan(func(e *discovery.Entry) bool {
		f.surveyClientRules(e)
		f.surveyServers(e)
		if s.local != nil {
			f.surveyPlaintext(e)
			f.surveyTunnels(e)
			f.surveyGateways(e)
		}
		return true
	})
	return s
}

// summary returns the worst problem, or else the states of the clusters.
func summary(s *api.Status) string {
	if len(s.Problems) > 0 {
		return s.SummarizeProblems()
	}

	text := fmt.Sprintf("%d clusters, %s", len(s.Clusters), summarizeStates(s.Clusters))
	if len(s.Clusters) == 1 {
		text = "1 cluster, no remote clusters yet"
	}
	if slices.ContainsFunc(s.Notes, func(p api.Problem) bool { return p.Code == finding.NoAgents }) {
		text += "; no DNS agent is connected to this watcher" // it must not read as if lookups worked
	}
	return text
}
