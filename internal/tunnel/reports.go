package tunnel

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"regexp"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/tunnel/accesslog"
)

// maxReportBytes and reportTimeout limit the response of another process.
const (
	maxReportBytes = 4 << 20
	reportTimeout  = 2 * time.Second
)

// ErrReportRefused means that a tunnel Pod restricts its reports, and that the client could not authenticate.
var ErrReportRefused = errors.New("access refused")

// ReportClient fetches the reports of the local tunnel's Pods. The zero value has no certificate, which is enough for a port-forward.
type ReportClient struct {
	authenticated *http.Client  // nil without a certificate
	timeout       time.Duration // of a report; zero: reportTimeout
}

// plainClient connects to local Pods, so it uses no proxy.
var plainClient = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 1, IdleConnTimeout: time.Minute}, CheckRedirect: followNoRedirect}

func followNoRedirect(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }

// NewReportClient returns a client that presents a watcher's certificate to the Pods that restrict their reports.
func NewReportClient(watcher *trust.Identity) ReportClient {
	return newReportClient(watcher, reportTimeout)
}

func newReportClient(watcher *trust.Identity, timeout time.Duration) ReportClient {
	if watcher.Plaintext() {
		return ReportClient{timeout: timeout}
	}
	config := watcher.Client(func(id trust.ID) error {
		canRunTunnel := id.Role == trust.Tunnel || id.Role == trust.Watcher
		if id.Cluster != watcher.ID().Cluster || !canRunTunnel {
			return errors.New("it is not the local cluster's tunnel")
		}
		return nil
	}, "")
	dialer := &net.Dialer{Timeout: timeout}
	transport := &http.Transport{TLSClientConfig: config, TLSHandshakeTimeout: timeout, DialContext: dialer.DialContext}
	return ReportClient{&http.Client{Transport: transport, CheckRedirect: followNoRedirect}, timeout}
}

// Traffic returns the traffic of one tunnel Pod.
func (c ReportClient) Traffic(ctx context.Context, pod netip.AddrPort) ([]Traffic, error) {
	return fetchRows[Traffic](ctx, c, pod, "/calls")
}

// TrafficByPod returns the traffic of each tunnel Pod, and the errors of those that gave none.
func (c ReportClient) TrafficByPod(ctx context.Context, pods []netip.AddrPort) (byPod map[string][]Traffic, failed map[string]error) {
	return gatherRows[Traffic](ctx, c, pods, "/calls")
}

// ClusterTraffic sums the traffic in this process's metrics and of the tunnel's Pods. failed is as in TrafficByPod.
func (c ReportClient) ClusterTraffic(ctx context.Context, metrics prometheus.Gatherer, cluster string, pods []netip.AddrPort) (sum []Traffic, failed map[string]error) {
	byPod, failed := c.TrafficByPod(ctx, pods)
	return Sum(slices.Concat(slices.AppendSeq([][]Traffic{TrafficOf(metrics, cluster)}, maps.Values(byPod))...)), failed
}

// ClusterClients sums the verdicts of this process and of the tunnel's Pods. Those of older releases have none.
func (c ReportClient) ClusterClients(ctx context.Context, own []accesslog.UsageRow, pods []netip.AddrPort) []accesslog.UsageRow {
	return accesslog.MergeUsage(slices.Concat(own, allRows[accesslog.UsageRow](ctx, c, pods, "/clients")))
}

// IdentityGaps returns the gaps of all the tunnel's Pods. Those of older releases have none.
func (c ReportClient) IdentityGaps(ctx context.Context, pods []netip.AddrPort) []IdentityGap {
	return allRows[IdentityGap](ctx, c, pods, "/identity-gaps")
}

// Faults returns the faults of all the tunnel's Pods. Those of older releases have none.
func (c ReportClient) Faults(ctx context.Context, pods []netip.AddrPort) []Fault {
	return allRows[Fault](ctx, c, pods, "/faults")
}

// Results returns the results of all the tunnel's Pods, without implausible ones. Those of older releases have none.
func (c ReportClient) Results(ctx context.Context, pods []netip.AddrPort) []Result {
	return slices.DeleteFunc(allRows[Result](ctx, c, pods, "/results"), func(r Result) bool { return !r.isPlausible() })
}

// isPlausible reports whether a result's names can be printed, its numbers summed, and its times compared.
func (r *Result) isPlausible() bool {
	const maxRate = 1e9
	isName := reportedName.MatchString
	isRate := func(n float64) bool { return n >= 0 && n <= maxRate }
	isShare := func(n float64) bool { return n >= 0 && n <= 1.001 } // with rounding errors

	hasNames := r.Service != "" && isName(r.Service) && isName(r.Subset) && isName(r.Cluster)
	hasRates := isRate(r.Requests) && isRate(r.Errors) && isRate(r.Overflow) && isRate(r.Shed)
	hasShares := isShare(r.FailureRate) && isShare(r.Shifted) && isShare(r.Returning)
	return hasNames && hasRates && hasShares && !r.At.IsZero()
}

// reportedName matches printable ASCII of at most the length of a DNS name.
var reportedName = regexp.MustCompile(`^[!-~]{0,253}$`)

// Probe has one of the tunnel's Pods run probes. It tries the next Pod if one does not respond.
func (c ReportClient) Probe(ctx context.Context, pods []netip.AddrPort, probes []Probe) (results []ProbeResult, err error) {
	if c.authenticated == nil || len(pods) == 0 {
		return nil, errors.New("this cluster has no ready tunnel")
	}
	body, _ := json.Marshal(probes) // none of its types can fail
	ctx, cancel := context.WithTimeout(ctx, probesTimeout+2*reportTimeout)
	defer cancel()
	for _, pod := range pods {
		err = fetchJSON(ctx, c.authenticated, "https://"+pod.String()+"/probes", body, &results)
		if err == nil {
			return results, nil
		}
	}
	return nil, fmt.Errorf("no Pod of the tunnel runs probes, perhaps because it is older than the watcher: %w", err)
}

// allRows returns the rows of the Pods that respond.
func allRows[Row any](ctx context.Context, c ReportClient, pods []netip.AddrPort, path string) []Row {
	byPod, _ := gatherRows[Row](ctx, c, pods, path)
	return slices.Concat(slices.Collect(maps.Values(byPod))...)
}

// gatherRows fetches the rows of all Pods at once.
func gatherRows[Row any](ctx context.Context, c ReportClient, pods []netip.AddrPort, path string) (byPod map[string][]Row, failed map[string]error) {
	byPod, failed = map[string][]Row{}, map[string]error{}
	var wg sync.WaitGroup
	var mu sync.Mutex
	for _, pod := range pods {
		wg.Go(func() {
			rows, err := fetchRows[Row](ctx, c, pod, path)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failed[pod.String()] = err
			} else {
				byPod[pod.String()] = rows
			}
		})
	}
	wg.Wait()
	return byPod, failed
}

// fetchRows tries plain HTTP first: tunnels of older releases have no TLS on this port, and a Pod's setting can differ from the
// watcher's during a rollout.
func fetchRows[Row any](ctx context.Context, c ReportClient, pod netip.AddrPort, path string) ([]Row, error) {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(c.timeout, reportTimeout))
	defer cancel()
	var rows boundedRows[Row]
	err := fetchJSON(ctx, plainClient, "http://"+pod.String()+path, nil, &rows)
	if !errors.Is(err, ErrReportRefused) || c.authenticated == nil {
		return rows, err
	}
	err = fetchJSON(ctx, c.authenticated, "https://"+pod.String()+path, nil, &rows)
	if isHandshakeFailure(err) {
		return nil, fmt.Errorf("%w: %w", ErrReportRefused, err)
	}
	return rows, err
}

// maxReportRows is more than a tunnel sends. Without it, maxReportBytes of empty rows would take hundreds of megabytes.
const maxReportRows = 50_000

// boundedRows is a JSON list of at most maxReportRows.
type boundedRows[Row any] []Row

// UnmarshalJSON implements json.Unmarshaler.
func (b *boundedRows[Row]) UnmarshalJSON(text []byte) error {
	var count []struct{} // takes no memory
	if err := json.Unmarshal(text, &count); err != nil {
		return err
	}
	if len(count) > maxReportRows {
		return fmt.Errorf("more than %d rows", maxReportRows)
	}
	return json.Unmarshal(text, (*[]Row)(b))
}

// isHandshakeFailure tells a certificate that either side rejects from a Pod that is slow or has just ended.
func isHandshakeFailure(err error) bool {
	_, rejectedHere := errors.AsType[*trust.RefusedError](err)
	op, isNetwork := errors.AsType[*net.OpError](err)
	rejectedThere := isNetwork && op.Op == "remote error" // how crypto/tls returns the peer's alert
	return rejectedHere || rejectedThere || errors.Is(err, http.ErrSchemeMismatch)
}

// fetchJSON posts a body, or makes a GET request if that is nil.
func fetchJSON(ctx context.Context, client *http.Client, url string, content []byte, into any) error {
	method := http.MethodGet
	if content != nil {
		method = http.MethodPost
	}
	request, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(content))
	if err != nil {
		return err
	}
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body := io.LimitReader(response.Body, maxReportBytes)
	switch response.StatusCode {
	case http.StatusOK:
		return json.NewDecoder(body).Decode(into)
	case http.StatusForbidden:
		_, _ = io.Copy(io.Discard, body) // keeps the connection for the next request
		return ErrReportRefused
	}
	return fmt.Errorf("status %s", response.Status)
}
