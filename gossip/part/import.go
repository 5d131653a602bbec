package part

import (
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/isthmus-dns/isthmus/discovery"
)

// Import is what a cluster accepts from remote clusters: `import` in watcher.yaml. Watchers and agents apply the same
// rules. The local cluster's part is exempt. The zero value accepts everything.
//
// The fields are declared here alone. The tag yaml is the name in the file, and written is how
// a value looks there if not as in Go (see package config).
type Import struct {
	// Allow and Deny are patterns of cluster names, `clusters` in the file. A cluster is
	// accepted if it matches one of Allow, or Allow is empty, and none of Deny. Nothing is
	// kept of other clusters, not even to pass it on.
	Allow, Deny []string
	// Rules say what is accepted of a cluster. The first that matches it counts.
	Rules []ImportRule `yaml:"rules"`
	// Owners are the clusters that may use a namespace or a domain of aliases, as
	// patterns. Names without an entry are open to all clusters. A namespace may be a
	// pattern. If several fit, all must name the cluster.
	Owners map[string][]string `yaml:"owners"`
	// Networks are the clusters that may share a network. Others are treated as if
	// they had named none. Networks that are not listed are open to all clusters.
	Networks map[string][]string `yaml:"networks"`
	// Cluster is the local cluster. Services whose client list excludes it are not accepted.
	Cluster string `json:"-"`
}

// ImportRule is what is accepted of some clusters.
type ImportRule struct {
	Clusters   []string `yaml:"clusters"`                  // patterns of cluster names
	Namespaces []string `yaml:"namespaces"`                // patterns of namespaces; empty: all
	Services   int      `yaml:"services"`                  // at most so many; 0: DefaultServices
	Bytes      int      `yaml:"bytes" written:"size"`      // at most so many of services, and of hosts; 0: DefaultBytes
	NoAliases  bool     `yaml:"aliases" written:"negated"` // the services' alias hosts are left out
}

// Bounds of an Import. A clusterset has at most a thousand clusters, and they have
// rules in common.
const (
	MaxImportRules    = 256
	MaxImportPatterns = 1000
	maxQuota          = 1 << 30 // more than any part may have, and fits an int of 32 bits
)

// Accepts reports whether anything of a cluster is accepted.
func (im *Import) Accepts(cluster string) bool {
	return (len(im.Allow) == 0 || matchesAny(im.Allow, cluster)) && !matchesAny(im.Deny, cluster)
}

// rule returns the rule of a cluster, or an empty one.
func (im *Import) rule(cluster string) *ImportRule {
	for i := range im.Rules {
		if matchesAny(im.Rules[i].Clusters, cluster) {
			return &im.Rules[i]
		}
	}
	return &ImportRule{}
}

// owns reports whether a cluster may export services in a namespace.
func (im *Import) owns(cluster, namespace string) bool {
	for pattern, clusters := range im.Owners {
		if matches(pattern, namespace) && !matchesAny(clusters, cluster) {
			return false
		}
	}
	return true
}

// ownsHost reports whether a cluster may have an alias.
func (im *Import) ownsHost(cluster, host string) bool {
	for domain, clusters := range im.Owners {
		below := host == domain || strings.HasSuffix(host, "."+domain)
		if below && strings.Contains(domain, ".") && !matchesAny(clusters, cluster) {
			return false
		}
	}
	return true
}

// mayJoinNetwork reports whether a cluster may share a network.
func (im *Import) mayJoinNetwork(cluster, network string) bool {
	clusters, listed := im.Networks[network]
	return !listed || matchesAny(clusters, cluster)
}

// Validate returns the first error in the rules.
func (im *Import) Validate() error {
	if errs := im.Mistakes(func(string) bool { return false }); len(errs) > 0 {
		return errs[0]
	}
	return nil
}

// Mistake is a validation error in one field of an Import.
type Mistake struct {
	Path string // below `import` in watcher.yaml, as in `rules[0].clusters[1]`
	Text string
}

// Error implements error.
func (m Mistake) Error() string { return m.Path + ": " + m.Text }

// Mistakes returns the validation errors of the rules. written reports whether the file sets the field at a path. An
// explicit empty list or 0 is invalid: it looks like "nothing" but would mean "all".
func (im *Import) Mistakes(written func(path string) bool) (errs []Mistake) {
	add := func(path, format string, args ...any) {
		if len(errs) < 100 { // bound the output
			errs = append(errs, Mistake{path, fmt.Sprintf(format, args...)})
		}
	}
	length := func(path string, items, most int) {
		if items > most {
			add(path, "has %d items, at most %d are allowed", items, most)
		}
	}
	patterns := func(path string, list []string, without string) {
		if len(list) == 0 && without != "" && written(path) {
			add(path, "is empty: give patterns, or remove the field %s", without)
		}
		length(path, len(list), MaxImportPatterns)
		for i, p := range list {
			if err := ValidPattern(p); err != nil {
				add(fmt.Sprintf("%s[%d]", path, i), "%.80q: %v", p, err)
			}
		}
	}
	patterns("clusters.allow", im.Allow, "to accept every cluster")
	patterns("clusters.deny", im.Deny, "")
	length("rules", len(im.Rules), MaxImportRules)
	for i, r := range im.Rules {
		path := fmt.Sprintf("rules[%d]", i)
		if len(r.Clusters) == 0 {
			add(path+".clusters", `is missing: add clusters: ["*"], or patterns of the clusters that the rule is for`)
		}
		patterns(path+".clusters", r.Clusters, "")
		patterns(path+".namespaces", r.Namespaces, "to accept every namespace")
		if r.Services < 0 || written(path+".services") && (r.Services == 0 || r.Services > maxQuota) {
			add(path+".services", "want a number from 1 to %d, got %d", maxQuota, r.Services)
		}
		if r.Bytes < 0 {
			add(path+".bytes", "%d: want at least 0", r.Bytes)
		}
	}
	length("owners", len(im.Owners), MaxImportPatterns)
	for _, name := range slices.Sorted(maps.Keys(im.Owners)) {
		path := fmt.Sprintf("owners[%.80q]", name)
		if err := ValidOwned(name); err != nil {
			add(path, "%.80q: %v", name, err)
		}
		patterns(path, im.Owners[name], "to let every cluster use it")
	}
	length("networks", len(im.Networks), MaxImportPatterns)
	for _, name := range slices.Sorted(maps.Keys(im.Networks)) {
		patterns(fmt.Sprintf("networks[%.80q]", name), im.Networks[name], "to let every cluster use it")
	}
	return errs
}

// ValidOwned returns why a name is neither a pattern of namespaces nor, with a dot, a
// domain. The error does not repeat the name.
func ValidOwned(name string) error {
	if !strings.Contains(name, ".") {
		return ValidPattern(name)
	}
	for label := range strings.SplitSeq(name, ".") {
		if err := discovery.ValidLabel(label); err != nil {
			return fmt.Errorf("has a label that %w", err)
		}
	}
	return nil
}

// ValidPattern returns why p is no pattern of DNS labels, in which each "*" stands for
// any text. The error does not repeat p.
func ValidPattern(p string) error {
	switch {
	case p == "":
		return errors.New("is empty")
	case len(p) > discovery.MaxLabel:
		return fmt.Errorf("has %d bytes, at most %d are allowed", len(p), discovery.MaxLabel)
	case strings.Trim(p, "abcdefghijklmnopqrstuvwxyz0123456789-*") != "":
		return errors.New("wants lower-case letters, digits, '-', and '*' for any text")
	}
	return nil
}

func matchesAny(patterns []string, s string) bool {
	return slices.ContainsFunc(patterns, func(p string) bool { return matches(p, s) })
}

// matches reports whether a text fits a valid pattern.
func matches(pattern, s string) bool {
	ok, _ := path.Match(pattern, s)
	return ok
}
