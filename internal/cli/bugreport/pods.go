package bugreport

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
)

const (
	// maxLogLines is how many of a container's last lines are read.
	maxLogLines = 10_000
	// agentProfilePort is that of `pprof` in the agents' Corefile.
	agentProfilePort = 6053
	// agentMetricsPort is that of `prometheus` there.
	agentMetricsPort = 9153
	// binaryExtension marks the files that are no text. A profile has only functions and counts.
	binaryExtension = ".pprof"
)

// component is a workload of Isthmus. The logs of other containers in its Pods are not read: they are not ours to share.
type component struct {
	name, container string
	ports           []port
}

// port is a Pod's HTTP port, with what is fetched from it.
type port struct {
	number int
	pages  []page
	// hint is added to an error.
	hint string
}

type page struct{ file, path string }

var (
	metrics  = []page{{"metrics.txt", "/metrics"}}
	profiles = []page{{"goroutines.txt", "/debug/pprof/goroutine?debug=1"}, {"heap" + binaryExtension, "/debug/pprof/heap"}}

	// Profiles come before the reports, which hang if a process is deadlocked. The failover check with GET connects to no server.
	watcherPort = port{number: kubeclient.HTTPPort, pages: slices.Concat(profiles, metrics, []page{
		{"status.json", "/api/v1/status"},
		{"calls.json", "/api/v1/calls"},
		{"gateways.json", "/api/v1/gateways"},
		{"topology.json", "/api/v1/topology"},
		{"services.json", "/api/v1/services"},
		{"hosts.json", "/api/v1/hosts"},
		{"failover.json", "/api/v1/failover"},
	})}
	tunnelPort = port{number: kubeclient.HTTPPort, pages: slices.Concat(profiles, metrics, []page{
		{"calls.json", "/calls"},
		{"clients.json", "/clients"},
		{"faults.json", "/faults"},
		{"identity-gaps.json", "/identity-gaps"},
	})}
	agentMetrics  = port{number: agentMetricsPort, pages: metrics}
	agentProfiles = port{
		number: agentProfilePort, pages: profiles,
		hint: fmt.Sprintf(" (the Corefile needs `pprof 127.0.0.1:%d`)", agentProfilePort),
	}
)

// components are in the order of their importance, in case time runs out.
var components = []*component{
	{"isthmus-watcher", "watcher", []port{watcherPort}},
	{"isthmus-tunnel", "tunnel", []port{tunnelPort}},
	{"isthmus-agent", "agent", []port{agentProfiles, agentMetrics}},
	{"isthmus-dns", "dns", []port{agentProfiles, agentMetrics}},
	{"isthmus-nameserver", "nameserver", []port{agentMetrics}},
	{"isthmus-dns-forwarder", "forwarder", nil},
	{"isthmus-refuse-while-routed", "check", nil},
}

const nameLabel = "app.kubernetes.io/name"

// componentSelector selects the Pods of all components. That of the chart's hook lacks installedLabel.
func componentSelector() string {
	var names []string
	for _, c := range components {
		names = append(names, c.name)
	}
	return nameLabel + " in (" + strings.Join(names, ",") + ")"
}

func componentOf(p *corev1.Pod) *component {
	for _, c := range components {
		if c.name == p.Labels[nameLabel] {
			return c
		}
	}
	return nil
}

// addPods adds the logs, reports and profiles of the sample.
func (r *report) addPods(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, podsTimeout)
	defer cancel()

	if r.sample.offered[components[0]] == 0 {
		r.archive.noteMissing("the watchers' logs and reports", fmt.Errorf("found no watcher Pod in the namespace %s", r.namespace))
	}
	for c, count := range r.sample.offered {
		if count > maxPods {
			what := fmt.Sprintf("%d of %d Pods of %s", count-maxPods, count, c.name)
			r.archive.noteMissing(what, errors.New("only the least and the most healthy ones are read"))
		}
	}

	var tasks []func()
	for _, p := range r.sample.pods() {
		tasks = append(tasks, func() { r.addLog(ctx, p, "log.txt", false) })
		if p.container().LastTerminationState.Terminated != nil {
			tasks = append(tasks, func() { r.addLog(ctx, p, "previous-log.txt", true) })
		}
		for _, port := range p.component.ports {
			tasks = append(tasks, func() { r.addPages(ctx, p, port) })
		}
	}
	runAll(tasks)
}

func (r *report) addLog(ctx context.Context, p pod, file string, previous bool) {
	file = path.Join("pods", p.Name, file)
	options := &corev1.PodLogOptions{
		Container: p.component.container, Previous: previous, Timestamps: true, TailLines: new(int64(maxLogLines)),
	}
	log, err := r.cluster.StreamLog(ctx, p.Namespace, p.Name, options)
	if err != nil {
		r.archive.noteMissing(file, err)
		return
	}
	defer log.Close()

	content, err := readTail(log)
	r.addContent(file, content, err)
}

// readTail returns the last maxFileBytes of a log, which say the most about a crash. The caller's deadline bounds the rest.
func readTail(log io.Reader) ([]byte, error) {
	var tail bytes.Buffer
	var cut error
	for {
		_, err := io.CopyN(&tail, log, maxFileBytes/4)
		if tail.Len() > maxFileBytes {
			tail.Next(tail.Len() - maxFileBytes)
			_, _ = tail.ReadBytes('\n') // part of a password is not recognized
			cut = errFileFull
		}
		if errors.Is(err, io.EOF) {
			return tail.Bytes(), cut
		}
		if err != nil {
			return tail.Bytes(), err
		}
	}
}

// addPages fetches the pages of a port through one port-forward.
func (r *report) addPages(ctx context.Context, p pod, from port) {
	directory := path.Join("pods", p.Name)
	lacking := from.pages
	err := errors.New("the container is not running")
	if p.container().State.Running != nil {
		err = r.cluster.ForwardPodIn(ctx, p.Namespace, p.Name, from.number, func(address string) error {
			for ; len(lacking) > 0; lacking = lacking[1:] {
				err := r.addPage(ctx, path.Join(directory, lacking[0].file), "http://"+address+lacking[0].path)
				if err != nil {
					return fmt.Errorf("%w%s", err, from.hint)
				}
			}
			return nil
		})
	}
	if err == nil {
		return
	}

	what := directory + "/" + lacking[0].file
	for _, page := range lacking[1:] {
		what += ", " + page.file
	}
	r.archive.noteMissing(what, err)
}

// forwardClient uses no proxy. It keeps no connection, which would outlive its port-forward.
var forwardClient = &http.Client{
	Transport:     &http.Transport{DisableKeepAlives: true},
	Timeout:       kubeclient.RequestTimeout,
	CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
}

// addPage returns an error only if there is no response, so that further requests are pointless.
func (r *report) addPage(ctx context.Context, file, url string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	response, err := forwardClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		r.archive.noteMissing(file, fmt.Errorf("status %d %s", response.StatusCode, http.StatusText(response.StatusCode)))
		return nil
	}

	content, err := io.ReadAll(io.LimitReader(response.Body, maxFileBytes+1))
	if len(content) > maxFileBytes {
		content, err = content[:maxFileBytes], errFileFull
	}
	r.addContent(file, content, err)
	return nil
}

// addContent redacts and adds a file. If err is set, the file is incomplete.
func (r *report) addContent(file string, content []byte, err error) {
	if err != nil {
		r.archive.noteMissing(file, err)
		// The end may be part of a password, which is not recognized.
		content = content[:bytes.LastIndexAny(content, "\n\"")+1]
	}
	if path.Ext(file) != binaryExtension {
		content = []byte(r.redactor.Text(string(content)))
	}
	r.archive.add(file, content)
}
