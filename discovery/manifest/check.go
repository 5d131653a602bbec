package manifest

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"

	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/discovery/suggest"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
	"github.com/isthmus-dns/isthmus/internal/model/pods"
)

// Problem is an error or a note about a manifest directory.
type Problem struct {
	File string // its name in the directory; "" for the directory itself
	Line int    // from 1; 0 for the file as a whole
	Text string
}

// String returns "file.yaml:12: text", the form that editors can jump to.
func (p Problem) String() string {
	if p.Line == 0 {
		return strings.TrimPrefix(p.File+": "+p.Text, ": ")
	}
	return fmt.Sprintf("%s:%d: %s", p.File, p.Line, p.Text)
}

func (p Problem) compare(o Problem) int {
	return cmp.Or(strings.Compare(p.File, o.File), cmp.Compare(p.Line, o.Line), strings.Compare(p.Text, o.Text))
}

// parseErrors returns the errors of all files, sorted.
func (f *directory) parseErrors() (out []Problem) {
	for _, known := range f.files {
		out = append(out, known.errs...)
	}
	slices.SortFunc(out, Problem.compare)
	return out
}

// findIneffective finds duplicate objects, EndpointSlices without a Service, Pods that identify no client, and objects that cannot
// publish their hosts. Harmless ones are returned as notes.
func (f *directory) findIneffective() (problems, notes []Problem) {
	missing := f.missingFunc()
	withoutSlices := f.withoutSlices()
	_, problems, notes = f.checkPods()
	for _, known := range f.files {
		notes = append(notes, known.notes...)
		problems = append(problems, known.unpublished...)
		for _, o := range known.objects {
			slice, ok := o.value.(*discoveryv1.EndpointSlice)
			if first := f.objects[o.objectID]; first != o {
				p := Problem{o.file, o.line, fmt.Sprintf("%s is ignored here: %s:%d has it too and comes first", o.declaredAs, first.file, first.line)}
				if first.sum == o.sum {
					notes = append(notes, p)
				} else {
					problems = append(problems, p)
				}
			} else if ok && missing(sliceOwner(slice)) {
				service := sliceOwner(slice)
				p := Problem{o.file, o.line, fmt.Sprintf("%s belongs to no Service: its label %s is %q", o.declaredAs, discoveryv1.LabelServiceName, service.name)}
				if near := suggest.Nearest(cmp.Or(service.name, slice.Name), withoutSlices[service.namespace]); near != "" {
					p.Text += ": did you mean " + near + "?"
				} else if service.name != "" {
					notes = append(notes, p)
					continue
				}
				problems = append(problems, p)
			}
		}
	}
	slices.SortFunc(problems, Problem.compare)
	slices.SortFunc(notes, Problem.compare)
	return problems, notes
}

// missingFunc returns a function that reports whether the directory has no such object, not even an invalid one.
func (f *directory) missingFunc() func(objectID) bool {
	broken := slices.DeleteFunc(slices.Collect(maps.Values(f.files)), func(known *file) bool { return len(known.errs) == 0 })
	return func(id objectID) bool {
		return f.objects[id] == nil && !slices.ContainsFunc(broken, func(known *file) bool { return known.mayContain(id) })
	}
}

// unparsedWords returns the words of texts that can't be read, with their file. One may be the name of a Service.
func (f *directory) unparsedWords() map[string]*file {
	out := map[string]*file{}
	for _, known := range f.files {
		for _, text := range known.unparsedTexts {
			for word := range strings.FieldsFuncSeq(string(text), func(r rune) bool { return r != '-' && !unicode.IsLetter(r) && !unicode.IsDigit(r) }) {
				out[word] = known
			}
		}
	}
	return out
}

// withoutSlices returns the names of Services without an EndpointSlice, by namespace.
func (f *directory) withoutSlices() map[string][]string {
	served, out := map[objectID]bool{}, map[string][]string{}
	for _, o := range f.objects {
		if slice, ok := o.value.(*discoveryv1.EndpointSlice); ok {
			served[sliceOwner(slice)] = true
		}
	}
	for id := range f.objects {
		if id.kind == "Service" && !served[id] {
			out[id.namespace] = append(out[id.namespace], id.name)
		}
	}
	return out
}

func sliceOwner(slice *discoveryv1.EndpointSlice) objectID {
	namespace, name := export.Owner(slice)
	return objectID{"Service", namespace, name}
}

// Report is the result of [Check].
type Report struct {
	Problems []Problem // what a source would log, in the order of files and lines
	Notes    []Problem // what is ignored and harmless
	// Rules say how far each routing object applies, apart from its Problems.
	Rules    []Problem
	Services int // and ServiceEntries
	Exported int
	Pods     int                  // that identify clients
	Records  []*discovery.Service // of those that are exported
	Cluster  *discovery.Cluster   // its record, with the locality of the Nodes; nil without a name in the settings
	Others   []string             // files and directories that are not read; directories end with a slash
	// Hosts are the published ones, by name. Without Publish in the settings, they are all that are asked for, and have no address.
	Hosts []*discovery.Host
}

// maxSkippedNames is how many files a summary names.
const maxSkippedNames = 5

// Summary says in one line what was read and what was not.
func (r *Report) Summary() string {
	count := func(n int, singular, plural string) string {
		if n == 1 {
			return "1 " + singular
		}
		return fmt.Sprint(n, " ", plural)
	}
	out := fmt.Sprintf("%s, %d exported", count(r.Services, "Service", "Services"), r.Exported)
	if len(r.Hosts) > 0 {
		out += ", " + count(len(r.Hosts), "host", "hosts")
	}
	if r.Pods > 0 {
		out += ", " + count(r.Pods, "Pod", "Pods")
	}
	var others []string
	dirs := 0
	for _, name := range r.Others {
		if strings.HasSuffix(name, "/") {
			dirs++
		}
	}
	if files := len(r.Others) - dirs; files > 0 {
		others = append(others, count(files, "file", "files"))
	}
	if dirs > 0 {
		others = append(others, count(dirs, "directory", "directories"))
	}
	switch {
	case len(others) == 0:
		return out
	case len(r.Others) > maxSkippedNames:
		return fmt.Sprintf("%s; %s not read", out, strings.Join(others, " and "))
	}
	return fmt.Sprintf("%s; %s not read: %s", out, strings.Join(others, " and "), strings.Join(r.Others, ", "))
}

// findings implements kube.Listener.
type findings struct {
	problems, notes         map[objectID][]finding.Finding
	hostProblems, hostNotes map[objectID][]finding.Finding
}

func newFindings() findings {
	type byObject = map[objectID][]finding.Finding
	return findings{byObject{}, byObject{}, byObject{}, byObject{}}
}

func (f findings) Found(about kube.Finding) {
	id := objectID{about.Kind, about.Object.Namespace, about.Object.Name}
	if about.IsAboutHosts {
		byObject := f.hostProblems
		if about.Harmless {
			byObject = f.hostNotes
		}
		byObject[id] = about.Typed
		return
	}

	if slices.Contains([]string{"VirtualService", "DestinationRule", "WorkloadEntry"}, about.Kind) { // judgeRules knows more
		return
	}
	byObject := f.problems
	if about.Harmless {
		byObject = f.notes
	}
	isInRules := func(found finding.Finding) bool { return found.Code == finding.PortMapped }
	byObject[id] = slices.DeleteFunc(slices.Clone(about.Typed), isInRules)
}

func (findings) Routing([]export.RoutingRule) {}

// Load returns the problems of [Check].
func Load(dir string, c kube.Config) ([]Problem, error) {
	report, err := Check(dir, c)
	if err != nil {
		return nil, err
	}
	return report.Problems, nil
}

// Check reads a directory once. Without a cluster in the settings, it does not check whether remote clusters can reach the Services, and
// accepts manifests that are yet to be applied to Kubernetes. dir may then also be a file, "-" for the standard input, or the
// directory of `helm template --output-dir`.
func Check(dir string, c kube.Config) (*Report, error) {
	isForWatcher := c.Settings.Cluster != nil
	f, err := readInput(dir, isForWatcher)
	if err != nil {
		return nil, err
	}

	c.Settings.Cluster = cmp.Or(c.Settings.Cluster, &discovery.Cluster{})
	found := newFindings()
	c.Feed, c.Options.Folder, c.Listener = f.feedOnce, true, found
	c.Pods = pods.NewIndex() // for subsets
	source, err := kube.New(c)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	report := &Report{Others: f.skippedNames()}
	// Items that are queued when the first update is emitted are processed before Run returns.
	if err := source.Run(ctx, func(u discovery.Update) {
		if cancel(); u.Whole {
			report.Exported, report.Records = len(u.Services), u.Services
			report.Cluster = u.Cluster
			report.Hosts = u.Hosts
		}
	}); err != nil {
		return nil, err
	}
	report.Pods, _, _ = f.checkPods()
	for id := range f.objects {
		if id.kind == "Service" || id.kind == "ServiceEntry" {
			report.Services++
		}
	}

	if c.Settings.Publish == nil { // the source has refused every host
		report.Hosts = f.requestedHosts(found, c.Options)
	}
	report.Hosts = slices.DeleteFunc(report.Hosts, func(h *discovery.Host) bool { return h.Validate() != nil }) // as the publisher does
	slices.SortFunc(report.Hosts, func(x, y *discovery.Host) int { return strings.Compare(x.Name, y.Name) })
	hostProblems := f.locateHostFindings(found.hostProblems, "problems with")
	hostNotes := f.locateHostFindings(found.hostNotes, "notes about")

	f.checkImports(found, *c.Settings.Cluster, report.Records)
	ineffective, harmless := f.findIneffective()
	if !isForWatcher && f.isUnapplied() {
		harmless = append(harmless, f.excuseUnapplied(found)...)
	} else {
		harmless = append(harmless, f.noteInertImports()...)
	}

	var ruleProblems []Problem
	ruleProblems, report.Rules = f.locateUses(judgeRules(source, c.Settings, report.Records))
	report.Problems = f.locateFindings(found.problems, slices.Concat(f.parseErrors(), ineffective, ruleProblems, hostProblems))
	report.Notes = f.locateFindings(found.notes, slices.Concat(harmless, hostNotes, f.noteOtherTools(report.Records)))
	return report, nil
}

// locateFindings appends the findings about objects to out, with their files and lines.
func (f *directory) locateFindings(found map[objectID][]finding.Finding, out []Problem) []Problem {
	missing, unparsed, objects, files := f.missingFunc(), f.unparsedWords(), f.byService(), map[string][]byte{}
	for id, all := range found {
		if id.kind != "" && f.objects[id] == nil && !missing(id) {
			continue // it exists, but is invalid
		}
		for _, o := range objects[id] {
			if files[o.file] == nil {
				files[o.file] = f.textOf(o.file)
			}
		}
		for _, one := range all {
			if unparsed[id.name] != nil && one.Code == finding.NoEndpointSlice {
				continue // it has one, which is invalid
			}
			out = append(out, locate(files, id, objects[id], one))
		}
	}
	slices.SortFunc(out, Problem.compare)
	return slices.Compact(out)
}

// skippedNames returns the names of all files and directories that are ignored.
func (f *directory) skippedNames() []string {
	out := slices.Clone(f.skipped)
	for name, known := range f.files {
		if known.notManifest {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return out
}

// byService groups the objects by the Service that they belong to, in the order of files and lines. Other objects form their own group.
func (f *directory) byService() map[objectID][]*object {
	out := map[objectID][]*object{}
	for id, o := range f.objects {
		if slice, ok := o.value.(*discoveryv1.EndpointSlice); ok {
			id = sliceOwner(slice)
		} else if id.kind == "ServiceExport" {
			id.kind = "Service"
		}
		out[id] = append(out[id], o)
	}
	for _, objects := range out {
		slices.SortFunc(objects, func(a, b *object) int { return cmp.Or(strings.Compare(a.file, b.file), cmp.Compare(a.line, b.line)) })
	}
	return out
}

// locate finds the line that a finding is about, or else that of the first object.
func locate(files map[string][]byte, id objectID, objects []*object, found finding.Finding) Problem {
	if len(objects) == 0 {
		return Problem{Text: found.Error()}
	}
	text := id.String() + ": " + found.Error()
	if word := found.Subject.Word; word != "" {
		for _, o := range objects {
			line := 0
			for content := range bytes.Lines(files[o.file]) {
				if line++; line > o.line && bytes.HasPrefix(content, []byte("---")) {
					break
				}
				if line >= o.line && bytes.Contains(content, []byte(word)) {
					return Problem{o.file, line, text}
				}
			}
		}
	}
	return Problem{objects[0].file, objects[0].line, text}
}
