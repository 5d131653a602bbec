//go:build linux

package published

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// webHosts are all served alike, but described differently to Isthmus.
var webHosts = []publishedHost{
	{name: "declared." + zone, hasIPv4: true, hasIPv6: true, declaresTLS: true},
	{name: "undeclared." + zone, hasIPv4: true, hasIPv6: true},
	{name: "path." + zone, hasIPv4: true, annotation: "isthmus.dev/check: http/healthz"},
	{name: "ipv6." + zone, hasIPv6: true},
}

// web is an internet with both IP families, in which nginx serves webHosts over HTTPS.
//
// Visitors behind each resolver fetch their pages all the time. Each name server is also queried directly, because a resolver may
// prefer one of them and hide the other's answers.
type web struct {
	*internet
	tls      *tls.Config          // of the visitors
	visitors map[string]*visitors // by resolver or name server
}

// With more TLS handshakes, two cores could not run the tests side by side.
const (
	lookupInterval = time.Second
	lookupsPerPage = 4
	// onePageEach is long enough for all visitors to get a page.
	onePageEach = (lookupsPerPage + 1) * lookupInterval
)

// newWeb starts the ingresses, and nothing else.
func newWeb(t *testing.T, e edge) *web {
	w := &web{internet: newInternet(t), visitors: map[string]*visitors{}}
	w.tls = w.issueCertificate()
	for _, s := range []*site{w.west, w.east} {
		s.addIPv6()
		s.startEdge(e)
	}
	return w
}

// start publishes the hosts in both clusters, and lets west serve the visitors until both have passed their checks.
// More hosts are only looked up at the name servers.
func (w *web) start(more ...publishedHost) {
	t := w.t
	t.Helper()
	for _, s := range []*site{w.west, w.east} {
		for _, h := range webHosts {
			s.publishHost(h)
		}
	}
	w.internet.start()
	w.publishStaggered(more)
	w.assertPages(w.host, w.west, "west")
	w.assertPages(w.host, w.east, "east")

	// Only the visitors fill the resolvers' caches, so that the entries differ in age.
	all := append(w.queries(), queriesOf(more)...)
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		for _, s := range []*site{w.west, w.east} {
			for _, q := range all {
				require.Equal(c, w.west.ingressFor(q), w.lookup(s.nameServerFor(q), q.name, q.qtype), "%s at ns-%s", q, s.name)
			}
		}
	}, patience, lookupInterval)

	for _, s := range []*site{w.west, w.east} {
		w.visitors["ns-"+s.name] = w.repeat(all, lookupInterval, func(q query, _ int) result { return w.resolve(s.nameServerFor(q), q) })
	}
	for resolver, address := range resolvers {
		// After this query, a resolver uses the zone's own NS records instead of the parent's.
		require.Equal(t, "ns-east.example.com. ns-west.example.com.", w.lookup(address, zone, dns.TypeNS))
		w.visitors[resolver] = w.repeat(w.queries(), lookupInterval, func(q query, round int) result { return w.browse(address, q, round) })
	}
	w.assertStay(w.west, w.cacheTime()+10*time.Second) // two rounds of checks
}

// publishStaggered spreads the checks of hosts over their interval, as happens when they are published at different times. Each is
// checked in east a third of the interval later than in west, and so two thirds before west's next check.
func (w *web) publishStaggered(all []publishedHost) {
	const checkInterval = 5 * time.Second
	lag := len(all) / 3
	for step := range len(all) + lag {
		if step < len(all) {
			w.west.publishHost(all[step])
		}
		if step >= lag {
			w.east.publishHost(all[step-lag])
		}
		time.Sleep(checkInterval / time.Duration(len(all)))
	}
}

// queries returns those of the visitors.
func (w *web) queries() []query { return queriesOf(webHosts) }

func queriesOf(all []publishedHost) (queries []query) {
	for _, h := range all {
		if h.hasIPv4 {
			queries = append(queries, query{h.name, dns.TypeA})
		}
		if h.hasIPv6 {
			queries = append(queries, query{h.name, dns.TypeAAAA})
		}
	}
	return queries
}

func (s *site) ingressFor(q query) string {
	if q.qtype == dns.TypeAAAA {
		return s.ingressIPv6
	}
	return s.ingressIP
}

func (s *site) nameServerFor(q query) string {
	if q.qtype == dns.TypeAAAA {
		return s.nameServerIPv6
	}
	return s.nameServerIP
}

func (w *web) resolve(server string, q query) result {
	r := w.timeLookup(server, q)
	for _, s := range []*site{w.west, w.east} {
		if r.answer == s.ingressFor(q) {
			r.page = s.name
		}
	}
	return r
}

func (w *web) browse(resolver string, q query, round int) result {
	r := w.resolve(resolver, q)
	if r.page != "" && round%lookupsPerPage == 0 {
		r.page = w.fetch(w.host, q.name, r.answer)
	}
	return r
}

// fetch starts at port 80 and follows the redirect, as a browser does. It returns the page, or the text of an error.
func (w *web) fetch(from *host, name, address string) string {
	ctx, cancel := context.WithTimeout(context.Background(), stubTimeout)
	defer cancel()
	dial := func(_ context.Context, network, target string) (net.Conn, error) {
		_, port, _ := net.SplitHostPort(target)
		return from.dial(ctx, network, net.JoinHostPort(address, port)) // the transport's context would outlive the request
	}
	client := http.Client{Transport: &http.Transport{DialContext: dial, TLSClientConfig: w.tls, DisableKeepAlives: true}}

	request, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+name, nil) // the URL is valid
	response, err := client.Do(request)
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) {
		return timedOut
	}
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()

	body, err := io.ReadAll(response.Body)
	switch {
	case err != nil:
		return err.Error()
	case response.TLS == nil:
		return response.Status + " without TLS"
	case response.StatusCode != http.StatusOK:
		return response.Status
	}
	return string(body)
}

// Failures that fetch returns. badGateway comes from behind the redirect.
const (
	timedOut   = "timed out"
	badGateway = "502 Bad Gateway"
)

// fetchAll returns what a client gets for each host and family at a cluster's ingress, whatever DNS says.
func (w *web) fetchAll(from *host, at *site) map[query]string {
	var (
		fetching sync.WaitGroup
		mu       sync.Mutex
	)
	pages := map[query]string{}
	for _, q := range w.queries() {
		fetching.Go(func() {
			page := w.fetch(from, q.name, at.ingressFor(q))
			mu.Lock()
			defer mu.Unlock()
			pages[q] = page
		})
	}
	fetching.Wait()
	return pages
}

func (w *web) assertPages(from *host, at *site, want string) {
	w.t.Helper()
	for q, page := range w.fetchAll(from, at) {
		assert.Equal(w.t, want, page, "%s in %s", q, at.name)
	}
}

// observe waits, and returns the results since its last call by resolver or name server. It leaves out a dead name server.
func (w *web) observe(d time.Duration) map[string][]result {
	time.Sleep(d)
	all := map[string][]result{}
	for server, v := range w.visitors {
		all[server] = v.take()
	}
	if w.west.isDead {
		delete(all, "ns-west")
	}
	return all
}

// assertStay checks that one cluster serves all visitors for a while.
func (w *web) assertStay(at *site, d time.Duration) {
	w.t.Helper()
	for server, results := range w.observe(d) {
		assert.NotEmpty(w.t, results, server)
		assertNone(w.t, notServedBy(results, at), "%s: not served by %s", server, at.name)
	}
}

// assertFailover injects a fault, and checks the targets: no lookup fails, and the standby serves all visitors in time.
func (w *web) assertFailover(fault string, inject func(), from, to *site) {
	t := w.t
	t.Helper()
	began := time.Now()
	inject()
	for q, page := range w.fetchAll(w.host, from) {
		require.NotEqual(t, from.name, page, "%s is still served after %s", q, fault)
	}

	// The time after the limit covers a further expiry of each entry, and the timeout of a late visit to the dead address.
	end := began.Add(detectionTime + 2*w.cacheTime() + stubTimeout)
	for server, results := range w.observe(time.Until(end)) {
		limit := detectionTime
		if _, isResolver := resolvers[server]; isResolver {
			limit += w.cacheTime()
		}

		w.assertLookupsSucceed(server, results)
		bad := notServedBy(results, to)
		require.NotEmpty(t, bad, "%s has sent all visitors to %s before %s", server, to.name, fault)
		late := filter(bad, func(r result) bool { return r.received.Sub(began) > limit })
		assertNone(t, late, "%s: not served by %s, %s after %s at %s", server, to.name, limit, fault, began.UTC().Format(time.TimeOnly))

		t.Logf("measured: %s: %s: %d lookups, %d without IPv6, last visitor not sent to %s after %.1f s (limit %s)", fault, server,
			len(results), len(filter(results, w.leavesOutIPv6)), to.name, bad[len(bad)-1].received.Sub(began).Seconds(), limit)
	}
}

func (w *web) assertLookupsSucceed(server string, results []result) {
	w.t.Helper()
	failed := filter(results, func(r result) bool {
		hasAddress := r.answer == w.west.ingressFor(r.query) || r.answer == w.east.ingressFor(r.query)
		return !hasAddress && !w.leavesOutIPv6(r)
	})
	assertNone(w.t, failed, "%s: failed lookups", server)
}

// leavesOutIPv6 reports an empty answer that sends the visitor to the host's IPv4 address. That is right while a cluster's
// IPv6 address is known to be down, and its IPv4 address is not.
func (w *web) leavesOutIPv6(r result) bool {
	hasIPv4 := slices.Contains(w.queries(), query{r.name, dns.TypeA})
	return r.qtype == dns.TypeAAAA && r.answer == "NODATA" && hasIPv4
}

func filter(results []result, keep func(result) bool) []result {
	return slices.DeleteFunc(slices.Clone(results), func(r result) bool { return !keep(r) })
}

func notServedBy(results []result, s *site) []result {
	return filter(results, func(r result) bool { return r.answer != s.ingressFor(r.query) || r.page != s.name })
}

// assertNone prints only the first result of each query, because there may be thousands.
func assertNone(t *testing.T, results []result, format string, args ...any) {
	t.Helper()
	byQuery := map[query][]result{}
	for _, r := range results {
		byQuery[r.query] = append(byQuery[r.query], r)
	}

	var lines []string
	for _, all := range byQuery {
		last := all[len(all)-1]
		lines = append(lines, fmt.Sprintf("%s (the first of %d, until %s)", all[0], len(all), last.sent.UTC().Format(time.TimeOnly)))
	}
	if len(lines) > 0 {
		slices.Sort(lines)
		t.Errorf("%s:\n%s", fmt.Sprintf(format, args...), strings.Join(lines, "\n"))
	}
}
