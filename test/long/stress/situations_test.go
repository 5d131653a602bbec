package stress

import (
	"net/http"
	"time"

	"github.com/isthmus-dns/isthmus/test/lib/simshop"
)

// situation is a partial failure, and what the clients may suffer from it.
type situation struct {
	name string
	// local is the condition of the Pods in west, and standby that of the other clusters.
	local, standby simshop.Condition
	// firstPod replaces local for one Pod of four.
	firstPod *simshop.Condition
	// isNearestAsBad makes east as bad as west if there are three clusters, so that only north can help.
	isNearestAsBad bool
	// isSmall gives the standbys room for a fifth of the requests, beside those of their own client.
	isSmall bool
	// limitsLocal and limitsStandby set isthmus.dev/max-requests.
	limitsLocal, limitsStandby bool
	// isRepaired ends the fault after a minute, and measures the return.
	isRepaired bool
	// broken adds a fifth more requests, whose paths begin with brokenPrefix. They are not measured.
	broken  brokenTraffic
	targets []target
}

type brokenTraffic int

const (
	nothingBroken brokenTraffic = iota
	oneClient                   // with many paths
	onePath                     // of all clients
)

const brokenPrefix = "/broken/"

// target bounds the mean of a figure over the seeds.
type target struct {
	figure       figure
	least, most  float64
	needsControl bool
}

func atMost(f figure, most float64) target { return target{figure: f, most: most} }

var (
	aFifthOfTheControl = target{figure: errorsOfControl, most: 20, needsControl: true}
	likeTheControl     = target{figure: errorsAboveControl, least: -100, most: 3, needsControl: true}
	hardlyMoves        = atMost(moved, 5)
	staysInPlace       = atMost(moved, 0)
	returnsInSteps     = []target{atMost(returnSeconds, 90), {figure: returnSteps, least: 9, most: 90}}
)

func fails(share float64) simshop.Condition { return simshop.Condition{Fails: share} }

func failsWith(status int, share float64) simshop.Condition {
	return simshop.Condition{Fails: share, Status: status}
}

func failsIfBroken(share float64) simshop.Condition {
	return simshop.Condition{Fails: share, Prefix: brokenPrefix}
}

var situations = []situation{
	{name: "LocalFails10", local: fails(0.1), targets: []target{aFifthOfTheControl}},
	{name: "LocalFails30", local: fails(0.3), isNearestAsBad: true, targets: []target{aFifthOfTheControl}},
	{name: "AllFail1", local: fails(0.01), standby: fails(0.01), targets: []target{hardlyMoves}},
	{name: "AllFail5", local: fails(0.05), standby: fails(0.05), targets: []target{hardlyMoves}},
	{name: "AllFail20", local: fails(0.2), standby: fails(0.2), targets: []target{hardlyMoves}},
	{name: "WorseStandby", local: fails(0.2), standby: fails(0.6), targets: []target{likeTheControl}},
	{name: "StandbyHangs", local: fails(0.1), standby: failsWith(simshop.NoResponse, 0.3), targets: []target{likeTheControl}},
	{name: "Standby401", local: fails(0.1), standby: failsWith(http.StatusUnauthorized, 1), targets: []target{likeTheControl}},
	{name: "Standby404", local: fails(0.3), standby: failsWith(http.StatusNotFound, 0.6), targets: []target{likeTheControl}},
	{name: "SmallStandby", local: fails(0.1), isSmall: true, targets: []target{likeTheControl}},
	{
		name: "OutageAndLimitedStandby", local: fails(1), isSmall: true, limitsStandby: true,
		targets: []target{{figure: roomUsed, least: 80, most: 110}, atMost(ownClientErrors, 0)},
	},
	{
		name: "SlowAndLimited", local: simshop.Condition{Takes: 1500 * time.Millisecond}, limitsLocal: true,
		targets: []target{{figure: moved, least: 50, most: 95}, atMost(errorShare, 0)},
	},
	{
		name: "OneSlowPod", local: simshop.Condition{Takes: 20 * time.Millisecond}, firstPod: &simshop.Condition{Takes: time.Second},
		targets: []target{atMost(firstPodShare, 10), staysInPlace},
	},
	{name: "OnePodFails30", firstPod: new(fails(0.3)), targets: []target{atMost(errorShare, 1.5), atMost(moved, 1)}},
	{name: "Repaired30", local: fails(0.3), isRepaired: true, targets: returnsInSteps},
	{name: "RepairedOutage", local: fails(1), isRepaired: true, targets: returnsInSteps},
	{name: "OneClientFails50", local: failsIfBroken(0.5), broken: oneClient, targets: []target{staysInPlace}},
	{name: "OnePathFails50", local: failsIfBroken(0.5), broken: onePath, targets: []target{staysInPlace}},
	{
		name: "OnePathFailsEverywhere", local: failsIfBroken(1), standby: failsIfBroken(1), broken: onePath,
		targets: []target{staysInPlace},
	},
}
