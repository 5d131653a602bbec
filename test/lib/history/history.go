package history

import (
	"sync"
	"time"
)

// Node is a process in one of its lives.
type Node struct {
	Name string // as in "watcher of east"
	Life int    // from 1
}

// Version is (epoch, seq) of a cluster's part.
type Version struct{ Epoch, Seq uint64 }

// Less orders versions.
func (v Version) Less(o Version) bool {
	return v.Epoch < o.Epoch || v.Epoch == o.Epoch && v.Seq < o.Seq
}

// Commit is one version that a node made current.
type Commit struct {
	Node
	Line    int    // of the node's log
	Time    string // as logged; may be empty
	Cluster string
	UID     string
	Version
	Root    string
	Items   int
	Changed map[string]string // by key, the record's digest
	Removed []string          // keys
	Dropped bool              // the node forgot the cluster; only Cluster is set
}

// Service is one service of one cluster.
type Service struct{ Cluster, Name string }

// Absent is the value of a service that is not there.
const Absent = 0

// Write is a requested change. It may have taken effect at any time after Began.
type Write struct {
	Service
	Value int // Absent removes
	Began time.Time
}

// observation is a run of equal answers about one service.
type observation struct {
	value       int
	first, last time.Time // when the first and the last answer had come
	times       int
}

// series are the answers of one node about one service.
type series struct {
	Node
	Service
}

// Restore is a rollback of a cluster's source to a backup. Truth is its complete content afterwards.
type Restore struct {
	Cluster string
	Began   time.Time
	Truth   map[string]int // by service
}

// Disk is the content of a node's snapshot at the start of a life.
type Disk struct {
	Node
	Versions map[string]Version // by cluster
}

// History records events. It is safe for concurrent use, but each node must be observed by a single goroutine.
type History struct {
	mu       sync.Mutex
	commits  []Commit
	writes   map[Service][]Write
	looks    map[series][]observation
	finals   map[string]map[Service]int // by node's name
	restores []Restore
	disks    []Disk
}

// New is an empty history.
func New() *History {
	return &History{writes: map[Service][]Write{}, looks: map[series][]observation{}, finals: map[string]map[Service]int{}}
}

// Commit adds commits of one node in their order.
func (h *History) Commit(commits ...Commit) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.commits = append(h.commits, commits...)
}

// Write records a change. Call it before requesting the change.
func (h *History) Write(w Write) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.writes[w.Service] = append(h.writes[w.Service], w)
}

// Look records a node's answer about a service.
func (h *History) Look(n Node, s Service, value int, at time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	key := series{n, s}
	runs := h.looks[key]
	if k := len(runs) - 1; k >= 0 && runs[k].value == value {
		runs[k].last = at
		runs[k].times++
		return
	}
	h.looks[key] = append(runs, observation{value: value, first: at, last: at, times: 1})
}

// Final records a node's state at the end of the test.
func (h *History) Final(node string, s Service, value int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.finals[node] == nil {
		h.finals[node] = map[Service]int{}
	}
	h.finals[node][s] = value
}

// Restore records a restore. Call it when its truth is known and before it is visible: earlier observations are
// checked by their time.
func (h *History) Restore(r Restore) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.restores = append(h.restores, r)
}

// Disk records the snapshot with which a life started.
func (h *History) Disk(d Disk) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.disks = append(h.disks, d)
}

// Truth returns the final content of the sources, after all writes and restores.
func (h *History) Truth() map[Service]int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.truthLocked()
}

func (h *History) truthLocked() map[Service]int {
	truth := map[Service]int{}
	for s, writes := range h.writes {
		value, at := Absent, time.Time{}
		for _, w := range writes {
			value, at = w.Value, w.Began
		}
		for _, r := range h.restores {
			if r.Cluster == s.Cluster && !at.After(r.Began) {
				value, at = r.Truth[s.Name], r.Began
			}
		}
		truth[s] = value
	}
	return truth
}

// Size returns how much there is to check: a history without observations proves nothing.
func (h *History) Size() (commits, looks, writes int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, runs := range h.looks {
		for _, l := range runs {
			looks += l.times
		}
	}
	for _, w := range h.writes {
		writes += len(w)
	}
	return len(h.commits), looks, writes
}
