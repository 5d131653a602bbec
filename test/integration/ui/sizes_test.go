package ui

import (
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"
)

type object = map[string]any

// hostile is text that a remote cluster could have written.
const hostile = `<img src=x onerror="console.log('injected')">`

// invented serves the demo's web UI with API responses for any number of clusters, in every state, with the longest names.
// TestLargeClusterset has a real watcher.
func invented(t *testing.T, size int) (host string) {
	regions := strings.Fields("us-west1 us-central1 us-east1 europe-west1 europe-north1 asia-east1 asia-south1 northamerica-northeast1 southamerica-east1 australia-southeast1 me-west1 africa-south1")
	rates := func(n float64) object {
		return object{"connections": n, "bytes": n * 41_000, "errors": math.Floor(n / 60), "denied": n / 50}
	}
	var nodes, routes, exports, services, history []object
	for i := range size {
		region := regions[i%min(len(regions), 1+size/6+1)]
		name := fmt.Sprintf("prod-%s-%d", region, i)
		n := object{"locality": region + "/a", "services": 200, "state": "up", "encrypted": true, "rttSeconds": float64(2+i%12*19) / 1000, "out": rates(float64(i * 37 % 90))}
		switch {
		case i == 0:
			n["state"] = "local"
		case i == 1:
			name, n["via"], n["private"], n["in"] = strings.Repeat("long-name-", 6)+"abc", nodes[0]["name"].(string)+"0", true, rates(12)
		case i%100 == 2:
			n["state"], n["reason"], n["out"] = "unreachable", "all health checks fail", nil
		case i%100 == 9:
			n["drained"], n["ejected"] = true, []string{"orders.shop"}
		case i%100 == 16:
			n["encrypted"], n["out"] = false, nil
		}
		n["name"] = name
		route := object{"cluster": name, "state": "standby", "ready": 3, "total": 3, "way": "tunnel", "encrypted": true, "rule": "a nearer cluster is available"}
		if i == 1 || i == 3 || size == 3 && i == 0 {
			route["state"], route["share"], route["rule"] = "in", 0.5, "nearest available"
		}
		nodes, routes = append(nodes, n), append(routes, route)
		exports = append(exports, object{"cluster": name, "ready": 3, "total": 3, "encrypted": true, "ports": []object{{"name": "http", "port": 80, "protocol": "TCP"}}})
	}
	for i := range 60 {
		history = append(history, rates(float64(size)*(40+8*math.Sin(float64(i)/5)+float64(i%7))))
	}
	for i := range 10 {
		services = append(services, object{"name": fmt.Sprint("orders-", i), "namespace": "shop", "clusters": exports[:3], "more": size - 3})
	}
	request := object{
		"rule": "canary", "by": "VirtualService shop/orders",
		"destinations": []object{{"service": "next.shop", "cluster": "prod-1", "state": "in", "share": 0.1}},
	}

	// The watcher of the smallest clusterset reports no count of agents. The others have lost theirs.
	problem := object{"text": "the tunnel of prod-2 is unreachable: " + hostile, "remedy": "run `isthmus gateways`"}
	status := object{"problems": []object{problem}}
	if size > 3 {
		problem["code"] = "NoAgents"
		status["dns"] = object{"agents": 0, "served": 200 * size, "unserved": 12}
	}

	mux := http.NewServeMux()
	mux.Handle("/ui/", httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: watcherHost}))
	for path, response := range map[string]object{
		"topology": {
			"clusterset": "prod", "cluster": nodes[0]["name"], "zone": "global", "clusters": nodes, "total": history[59], "open": 40 * size, "history": history, "stepSeconds": 5,
			"imports": []object{{"name": "orders-0.shop", "state": "local", "text": "served by local Pods", "noStandby": hostile}},
			"busiest": []object{{"service": "orders-0.shop", "connections": 31, "bytes": 2e6, "errors": 1, "history": []int{20, 25, 22, 31}}},
			"clients": []object{{
				"direction": "out", "service": "orders-0.shop", "cluster": nodes[0]["name"], "namespace": "ads", "serviceAccount": "tracker", "verdict": "denied",
				"connections": 1234, "lastSeen": time.Now(), "reason": hostile,
			}},
		},
		"status":   status,
		"services": {"services": services, "next": "shop orders-9"},
		"explain":  {"service": "orders-0.shop", "viewer": object{}, "candidates": routes, "request": request},
	} {
		mux.HandleFunc("/api/v1/"+path, func(w http.ResponseWriter, _ *http.Request) { _ = json.NewEncoder(w).Encode(response) })
	}
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

func testSizes(t *testing.T) {
	sizes := []int{3, 30}
	if os.Getenv("ISTHMUS_FULL_SIZE") != "" {
		sizes = append(sizes, 500)
	}
	for _, size := range sizes {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			host, b := invented(t, size), openBrowser(t)
			do(b, chromedp.Navigate("http://"+host+"/ui/"))
			b.reads(hostile)
			b.reads("1 problem")
			b.reads("no standby")
			if size > 30 { // its status is fetched only every minute
				b.reads("partly as of")
			}
			if size > 3 {
				b.reads("None is ready, so lookups fail")
				b.reads("orders-9")
				b.until(`document.querySelector(".services .path") === null`) // the clusters that it omits may use plaintext
			} else {
				require.NotContains(t, b.text(), "DNS agents")
			}
			require.Less(t, do(b, chromedp.Evaluate[int]("document.querySelectorAll('.node').length")), 10, "regions are collapsed")
			b.inspect(fmt.Sprint(size, "-overview"))
			b.click("link", "orders-0")
			b.reads("50 % to long-name")
			b.reads("by rule canary of VirtualService shop/orders")
			if size > 3 {
				b.on("button", "us-central1", "this.focus()")
				do(b, chromedp.KeyEvent("\r"))
				b.find("group", "us-central1")
				require.Equal(t, "us-central1", do(b, chromedp.Evaluate[string]("document.activeElement.innerText")), "the focus stays")
			}
			b.inspect(fmt.Sprint(size, "-service"))
			if size > 3 {
				b.on("searchbox", "Find a cluster", "this.focus()")
				do(b, chromedp.KeyEvent(fmt.Sprint("-", size/500*100+9)))
				b.reads("drained\nejected")
			}
			b.requireQuiet(host)
		})
	}
}
