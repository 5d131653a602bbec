//go:build integration

package export_test

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// definition is the part of a CRD that names its fields.
type definition struct {
	Spec struct {
		Names    struct{ Kind string }
		Versions []struct {
			Schema struct{ OpenAPIV3Schema crdSchema }
		}
	}
}

type crdSchema struct {
	Properties map[string]*crdSchema
	Items      *crdSchema
}

func TestEveryFieldOfIstioIsClassified(t *testing.T) {
	uses := classifiedFields(t, true)
	var found []string
	var walk func(path string, schema *crdSchema)
	walk = func(path string, schema *crdSchema) {
		if schema.Items != nil {
			schema = schema.Items
		}
		for name, property := range schema.Properties {
			field := path + "." + name
			found = append(found, field)
			if uses[field] == applied { // otherwise its use covers the fields in it
				walk(field, property)
			}
		}
	}

	data, err := os.ReadFile(filepath.Join(need.Path(t, "ISTHMUS_DEPLOY_TOOLS", "deploy-tools"), "crds", "istio.yaml"))
	require.NoError(t, err)
	for document := range strings.SplitSeq(string(data), "\n---\n") {
		crd := read[definition](t, document)
		if kind := crd.Spec.Names.Kind; slices.Contains(istioKinds, kind) {
			walk(kind, crd.Spec.Versions[0].Schema.OpenAPIV3Schema.Properties["spec"])
		}
	}
	require.ElementsMatch(t, slices.Collect(maps.Keys(uses)), found)
}
