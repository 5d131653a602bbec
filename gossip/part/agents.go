package part

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/isthmus-dns/isthmus/gossip/wire"
)

// A watcher sends the import rules to the agents of its cluster. A newer watcher may have rules that its agents do not
// know, so the rules are sent twice: completely as JSON, and in protobuf fields, on which agents fall back. The fields
// never accept more than the JSON. The exception is a pattern of Allow or Deny that an agent cannot parse: see
// decodeImportFields.

// maxImportJSON bounds the JSON form, in bytes. A longer one would not fit in a message, so only the fields are sent.
const maxImportJSON = 256 << 10

// noNamespace is a list of patterns that matches no namespace, because none can be named "-". An empty list would match all.
var noNamespace = []string{"-"}

// Encode returns the rules as watchers send them to their agents: as JSON, and in the protobuf fields.
func (im *Import) Encode() *wire.Import {
	w := &wire.Import{Allow: im.Allow, Deny: im.Deny, Owners: encodeClusters(im.Owners), Networks: encodeClusters(im.Networks)}
	for _, r := range im.Rules {
		w.Rules = append(w.Rules, encodeRule(r))
	}

	if text, err := json.Marshal(im); err == nil && len(text) <= maxImportJSON {
		w.Json = string(text)
	}
	return w
}

// encodeRule returns the protobuf form of a rule. If that form cannot express the whole rule, it accepts nothing.
func encodeRule(r ImportRule) *wire.ImportRule {
	w := &wire.ImportRule{
		Clusters: r.Clusters, Namespaces: r.Namespaces, Services: uint64(r.Services), Bytes: uint64(r.Bytes), NoAliases: r.NoAliases,
	}

	// This guards against a field that is added to ImportRule, but not to the protobuf form. Such a field stays set in rest.
	// An agent that falls back on the fields could not apply that restriction, so it must accept nothing.
	rest := r
	rest.Clusters, rest.Namespaces, rest.Services, rest.Bytes, rest.NoAliases = nil, nil, 0, 0, false
	if !reflect.ValueOf(rest).IsZero() {
		w.Namespaces = noNamespace
	}
	return w
}

// DecodeImport is the inverse of Encode, and validates the rules. If the JSON has unknown content, it falls back to the
// protobuf fields, which are at least as restrictive.
func DecodeImport(w *wire.Import) (*Import, error) {
	if im, ok := decodeImportJSON(w.GetJson()); ok {
		return im, nil
	}

	im := decodeImportFields(w)
	if err := im.Validate(); err != nil {
		return nil, fmt.Errorf("import: %w", err)
	}
	return im, nil
}

// decodeImportJSON returns the rules, if the JSON is present and this release understands all of it.
// Stored data: the snapshots of early builds have no JSON.
func decodeImportJSON(text string) (im *Import, ok bool) {
	if text == "" || len(text) > maxImportJSON {
		return nil, false
	}

	im = &Import{}
	d := json.NewDecoder(strings.NewReader(text))
	d.DisallowUnknownFields()
	if err := d.Decode(im); err != nil {
		return nil, false
	}
	return im, im.Validate() == nil
}

// decodeImportFields returns the rules in the protobuf fields.
func decodeImportFields(w *wire.Import) *Import {
	im := &Import{Owners: decodeClusters(w.GetOwners()), Networks: decodeClusters(w.GetNetworks())}

	// Allow and Deny may have patterns in a later release's syntax. Ignoring those is safe, because the watcher applies
	// both lists too, and sends no cluster that they refuse. Deny loses only its unknown patterns. Allow is dropped whole,
	// because its known patterns alone would accept too few clusters.
	isUnknown := func(pattern string) bool { return ValidPattern(pattern) != nil }
	im.Deny = slices.DeleteFunc(slices.Clone(w.GetDeny()), isUnknown)
	if !slices.ContainsFunc(w.GetAllow(), isUnknown) {
		im.Allow = w.GetAllow()
	}

	for _, r := range w.GetRules() {
		im.Rules = append(im.Rules, ImportRule{
			Clusters: r.GetClusters(), Namespaces: r.GetNamespaces(), NoAliases: r.GetNoAliases(),
			Services: int(min(r.GetServices(), maxQuota)), Bytes: int(min(r.GetBytes(), maxQuota)),
		})
	}
	return im
}

func encodeClusters(in map[string][]string) map[string]*wire.Clusters {
	out := make(map[string]*wire.Clusters, len(in))
	for name, patterns := range in {
		out[name] = &wire.Clusters{Patterns: patterns}
	}
	return out
}

func decodeClusters(in map[string]*wire.Clusters) map[string][]string {
	out := make(map[string][]string, len(in))
	for name, clusters := range in {
		out[name] = clusters.GetPatterns()
	}
	return out
}
