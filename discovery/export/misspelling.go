package export

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/isthmus-dns/isthmus/discovery/suggest"
)

// product is the part of our prefix by which a key with a wrong prefix is recognized.
const product = "isthmus"

// restrictionWords are parts of keys that users invent for AnnotationClients, such as isthmus.dev/allowed-clusters.
var restrictionWords = []string{"client", "cluster", "allow", "deny"}

// intendedKey returns the annotation that a key is, or is probably a misspelling of; "" if there is none.
func intendedKey(key string) string {
	name, ours := cutProduct(strings.ToLower(key))
	if !ours {
		return ""
	}
	if near := suggest.Nearest(name, annotationNames("")); near != "" {
		return annotationPrefix + near
	}
	switch {
	case slices.ContainsFunc(restrictionWords, func(word string) bool { return strings.Contains(name, word) }):
		return AnnotationClients
	case strings.Contains(name, "gateway"), strings.Contains(name, gatewayTunnel):
		return AnnotationGateway
	}
	return ""
}

// cutProduct returns a key without its prefix, and whether that resembles ours: isthmus.io/, istmus.dev/, or isthmus- without a slash.
func cutProduct(key string) (name string, ours bool) {
	domain, name, found := strings.Cut(key, "/")
	if !found {
		name, ours = strings.CutPrefix(key, product)
		return strings.TrimLeft(strings.TrimPrefix(name, ".dev"), ".-_"), ours
	}
	for label := range strings.FieldsFuncSeq(domain, func(r rune) bool { return r == '.' || r == '-' }) {
		// Comparing lengths first avoids computing the edit distance for most keys.
		if n := len(label) - len(product); n >= -1 && n <= 3 && suggest.Nearest(label, []string{product}) != "" {
			return name, true
		}
	}
	return "", false
}

// misplacedKeys reports the keys that resemble our annotations but have no effect. It returns the intended annotations, so that a
// restriction fails closed.
func (in *serviceState) misplacedKeys(r *report) map[string]bool {
	intended := map[string]bool{}
	for _, key := range slices.Sorted(maps.Keys(in.Service.Labels)) {
		// Labels have many other uses, so only the prefix may differ.
		if name, _ := cutProduct(strings.ToLower(key)); slices.Contains(annotationNames(""), name) {
			intended[annotationPrefix+name] = true
			r.problem("%.80s is a label here and has no effect: write it as an annotation", word(key))
		}
	}
	for _, key := range slices.Sorted(maps.Keys(in.Service.Annotations)) {
		switch near := intendedKey(key); {
		case near == key:
		case near != "":
			intended[near] = true
			r.problem("annotation %.80s is unknown: did you mean %s?", word(key), near)
		case strings.HasPrefix(key, annotationPrefix):
			r.problem("annotation %.80s is unknown: remove it, or use one of %s", word(key), strings.Join(annotationNames(annotationPrefix), ", "))
		}
	}
	e := cmp.Or(in.Export, &Export{})
	for _, keys := range []map[string]string{e.Metadata.Annotations, e.Metadata.Labels, e.Annotations, e.Labels} {
		for _, key := range slices.Sorted(maps.Keys(keys)) {
			if near := intendedKey(key); near == AnnotationClients || near == AnnotationGateway {
				intended[near] = true
				r.problem("%.80s has no effect on a ServiceExport: remove it, and annotate the Service with %s", word(key), near)
			}
		}
	}
	return intended
}

// annotationNames returns the names of our annotations, with that prefix instead of theirs.
func annotationNames(prefix string) (names []string) {
	for _, a := range annotations {
		names = append(names, prefix+strings.TrimPrefix(a.name, annotationPrefix))
	}
	return names
}
