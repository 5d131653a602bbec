package history

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// values finds answers that go back, come back, go or were never true.
func (h *History) values() []Fault {
	var faults []Fault
	keys := make([]series, 0, len(h.looks))
	for key := range h.looks {
		keys = append(keys, key)
	}
	slices.SortFunc(keys, func(a, b series) int {
		return cmp.Or(cmp.Compare(a.Node.Name, b.Node.Name), cmp.Compare(a.Cluster, b.Cluster), cmp.Compare(a.Service.Name, b.Service.Name), cmp.Compare(a.Life, b.Life))
	})
	for _, key := range keys {
		j := checker{history: h, series: key}
		for i, l := range h.looks[key] {
			if rule, text := j.next(l); rule != "" {
				faults = append(faults, Fault{Rule: rule, Node: key.Node, Text: fmt.Sprintf("%s of %s: %s", key.Service.Name, key.Cluster, text), Around: h.story(key, i)})
			}
		}
	}
	return faults
}

// checker follows the answers of one node about one service.
type checker struct {
	series
	history *History
	value   int  // the last one
	gone    bool // it was there, and then it was not
	reached int  // how many of the cluster's restores have shown
}

// next checks one run of answers. An empty rule means that it violates none.
func (j *checker) next(l observation) (rule Rule, text string) {
	defer func() {
		j.gone = l.value == Absent && (j.gone || j.value != Absent)
		j.value = l.value
	}()
	switch {
	case l.value != Absent && !j.history.wrote(j.Service, l.value, l.first):
		return MadeUp, fmt.Sprintf("%d was not written by then", l.value)
	case l.value != Absent && j.gone:
		rule, text = Resurrection, fmt.Sprintf("%d after it was gone", l.value)
	case l.value != Absent && l.value < j.value:
		rule, text = Backwards, fmt.Sprintf("%d after %d", l.value, j.value)
	case l.value == Absent && j.value != Absent && !j.history.wrote(j.Service, Absent, l.first):
		rule, text = Loss, fmt.Sprintf("gone after %d, but was never removed", j.value)
	}
	if rule != "" && j.restored(l) {
		return "", ""
	}
	return rule, text
}

// restored reports whether a restore explains an answer: one that began before it, and that this node has not shown yet.
func (j *checker) restored(l observation) bool {
	n := 0
	for _, r := range j.history.restores {
		if r.Cluster != j.Cluster || !r.Began.Before(l.first) {
			continue
		}
		if n++; n <= j.reached {
			continue
		}
		if l.value == r.Truth[j.Service.Name] || l.value != Absent && j.history.wroteSince(j.Service, l.value, r.Began) {
			j.reached, j.gone = n, false
			return true
		}
	}
	return false
}

// wrote reports whether a value was written before a time.
func (h *History) wrote(s Service, value int, before time.Time) bool {
	for _, w := range h.writes[s] {
		if w.Value == value && !w.Began.After(before) {
			return true
		}
	}
	return false
}

func (h *History) wroteSince(s Service, value int, since time.Time) bool {
	for _, w := range h.writes[s] {
		if w.Value == value && w.Began.After(since) {
			return true
		}
	}
	return false
}

// settled compares each node's final state with the truth.
func (h *History) settled() []Fault {
	truth := h.truthLocked()
	var faults []Fault
	for node, shows := range h.finals {
		for s, want := range truth {
			got, observed := shows[s]
			rule := Rule("")
			switch {
			case !observed:
				rule = Incomplete
			case got == want:
				continue
			case got == Absent:
				rule = Loss
			default:
				rule = Remains
			}
			faults = append(faults, Fault{
				Rule: rule, Node: Node{Name: node}, Around: formatEvents(h.written(s)),
				Text: fmt.Sprintf("in the end %s of %s is %s, and should be %s", s.Name, s.Cluster, shown(got), shown(want)),
			})
		}
	}
	if len(h.finals) == 0 && len(truth) > 0 {
		faults = append(faults, Fault{Rule: Incomplete, Text: "no node was observed in the end"})
	}
	return faults
}

// story lists the writes to a service and the node's answers in all its lives, in chronological order.
func (h *History) story(key series, at int) []string {
	events := h.written(key.Service)
	for other, runs := range h.looks {
		if other.Service != key.Service || other.Node.Name != key.Node.Name {
			continue
		}
		for i, l := range runs {
			sign := "  "
			if other == key && i == at {
				sign = "> "
			}
			events = append(events, event{l.first, fmt.Sprintf("%slife %d shows %s, %d times until %s", sign, other.Life, shown(l.value), l.times, stamp(l.last))})
		}
	}
	return formatEvents(events)
}

// written returns the writes to a service, and the effects of restores on it.
func (h *History) written(s Service) []event {
	var events []event
	for _, w := range h.writes[s] {
		events = append(events, event{w.Began, "  written: " + shown(w.Value)})
	}
	for _, r := range h.restores {
		if r.Cluster == s.Cluster {
			events = append(events, event{r.Began, "  restored: " + shown(r.Truth[s.Name])})
		}
	}
	return events
}

// event is a line of a story.
type event struct {
	at   time.Time
	text string
}

// formatEvents lists events in chronological order.
func formatEvents(events []event) []string {
	slices.SortStableFunc(events, func(a, b event) int { return a.at.Compare(b.at) })
	lines := make([]string, len(events))
	for i, e := range events {
		lines[i] = stamp(e.at) + e.text
	}
	return lines
}

func shown(value int) string {
	if value == Absent {
		return "absent"
	}
	return fmt.Sprint(value)
}

func stamp(t time.Time) string { return t.UTC().Format("15:04:05.000") }
