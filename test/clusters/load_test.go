package clusters

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// load is a Pod that sends requests at a fixed rate, and logs each result.
type load struct {
	*cluster
	pod string
}

// reply is the result of one request.
type reply struct {
	sent, done time.Time
	from       string // the server, or "error: …"
}

func (r reply) failed() bool { return strings.HasPrefix(r.from, "error") }

var loadPods atomic.Int32

// startLoad runs test/clusters/pod with the arguments in the namespace shop, until the test ends.
func (f *fleet) startLoad(t *testing.T, c *cluster, args ...string) load {
	t.Helper()
	return f.startLoadOn(t, c, "", args...)
}

// startLoadOn is startLoad on a node, or on any for "".
func (f *fleet) startLoadOn(t *testing.T, c *cluster, node string, args ...string) load {
	t.Helper()
	l := load{c, fmt.Sprint("load-", loadPods.Add(1))}
	c.apply(t, fmt.Sprintf(`{apiVersion: v1, kind: Pod, metadata: {name: %s, namespace: shop}, spec: {terminationGracePeriodSeconds: 0, nodeName: %q,
  containers: [{name: load, image: %q, args: ["%s"], resources: {requests: {cpu: 100m}}}]}}`, l.pod, node, f.images.pod, strings.Join(args, `", "`)))
	t.Cleanup(func() {
		if !t.Failed() {
			c.kubectl(t, "-n shop delete pod "+l.pod)
			return
		}
		// Its log is saved with the others, but its requests must not disturb the next test. The API server may be down.
		_, _ = c.shell("", `kubectl -n shop --request-timeout=10s patch pod `+l.pod+` -p '{"spec": {"activeDeadlineSeconds": 1}}'`, "")
	})
	c.kubectl(t, "-n shop wait --for=condition=Ready pod/"+l.pod+" --timeout="+waitTimeout.String())
	return l
}

// replies returns those to the requests since a time, in the order of their arrival.
func (l load) replies(t *testing.T, since time.Time) (all []reply) {
	t.Helper()
	var text []byte
	await(t, waitTimeout, func() (err error) { text, err = l.log(t.Context(), "shop", l.pod, since); return err })
	for line := range strings.Lines(string(text)) {
		var sent, done int64
		_, err := fmt.Sscan(line, &sent, &done)
		require.NoError(t, err, line)
		if r := (reply{time.Unix(0, sent), time.Unix(0, done), strings.SplitN(strings.TrimSpace(line), " ", 3)[2]}); r.sent.After(since) {
			all = append(all, r)
		}
	}
	return all
}

// awaitOnly waits until 50 replies in a row contain a text.
func (l load) awaitOnly(t *testing.T, want string) {
	t.Helper()
	since := time.Now()
	await(t, waitTimeout, func() error {
		time.Sleep(400 * time.Millisecond)
		all := l.replies(t, since)
		if last := all[max(len(all)-50, 0):]; len(last) < 50 || slices.ContainsFunc(last, func(r reply) bool { return !strings.Contains(r.from, want) }) {
			return fmt.Errorf("want %s, got %v", want, countReplies(last))
		}
		return nil
	})
}

// requireNoErrors waits for the requests that may hang, and returns the number of replies since a time, by server.
func (l load) requireNoErrors(t *testing.T, since time.Time) map[string]int {
	t.Helper()
	time.Sleep(11 * time.Second)
	all := l.replies(t, since)
	counts := countReplies(all)
	t.Logf("%.2000s", fmt.Sprint(counts))
	require.NotEmpty(t, all)
	for _, r := range all {
		require.NotContains(t, r.from, "error", "after %s", r.sent.Sub(since))
	}
	return counts
}

func countReplies(all []reply) map[string]int {
	counts := map[string]int{}
	for _, r := range all {
		counts[r.from]++
	}
	return counts
}
