package deploy_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"helm.sh/helm/v4/pkg/chart/common"
	commonutil "helm.sh/helm/v4/pkg/chart/common/util"
	helmchart "helm.sh/helm/v4/pkg/chart/v2"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
	"helm.sh/helm/v4/pkg/engine"
)

// TestNotesWarnOfOtherDeletions: `helm uninstall` can delete more than Isthmus.
func TestNotesWarnOfOtherDeletions(t *testing.T) {
	for name, tt := range map[string]struct{ createsNamespace, isSubchart bool }{
		"namespace.create": {createsNamespace: true},
		"subchart":         {isSubchart: true},
	} {
		t.Run(name, func(t *testing.T) {
			own, err := loader.Load(chart)
			require.NoError(t, err)
			root := own
			given := map[string]any{
				"clusterset": "prod", "cluster": "west", "namespace": map[string]any{"create": tt.createsNamespace},
				"tunnel": map[string]any{"enabled": true}, "podIdentity": true, "importServices": true,
			}
			if tt.isSubchart {
				root = &helmchart.Chart{Metadata: &helmchart.Metadata{Name: "platform"}}
				root.AddDependency(own)
				given = map[string]any{"isthmus": given}
			}

			values, err := commonutil.ToRenderValues(root, given, common.ReleaseOptions{Name: "mesh", Namespace: "edge"}, nil)
			require.NoError(t, err)
			texts, err := engine.Render(root, values)
			require.NoError(t, err)

			notes := texts[own.ChartFullPath()+"/templates/NOTES.txt"]
			require.Equal(t, tt.createsNamespace, strings.Contains(notes, "deletes the namespace edge"), notes)
			require.Equal(t, tt.isSubchart, strings.Contains(notes, "Isthmus is a subchart"), notes)
			require.Contains(t, notes, "or the last revision in `helm history`")
		})
	}
}
