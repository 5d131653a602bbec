package main

import (
	"os"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery/manifest"
)

func TestCheckManifestInputs(t *testing.T) {
	const web = `apiVersion: v1
kind: Service
metadata:
  name: web
  annotations: {isthmus.dev/export: "true"}
spec: {selector: {app: web}, ports: [{name: http, port: 80}]}
`
	invalid := strings.Replace(web, `"true"`, `"true", isthmus.dev/weight: heavy`, 1)
	s := newSite(t)
	s.write(t, "watcher.yaml", strings.Replace(s.config(), "dir: west", "dir: bad", 1))
	s.write(t, "file.yaml", strings.Replace(s.config(), "dir: west", "dir: own/web.yaml", 1))
	require.NoError(t, os.CopyFS(s.dir, fstest.MapFS{
		"helm/values.yaml":                       {Data: []byte("replicas: 1\n")},
		"helm/web/templates/a.yaml":              {Data: []byte(web)},
		"helm/web/charts/db/templates/db/a.yaml": {Data: []byte(strings.ReplaceAll(web, "web", "db"))},
		"bad/release/web/templates/a.yaml":       {Data: []byte(invalid)},
		"own/web.yaml":                           {Data: []byte(web)},
		"own/old/templates/a.yaml":               {Data: []byte(invalid)},
		"source/web/Chart.yaml":                  {Data: []byte("name: web\n")},
		"source/web/templates/a.yaml":            {Data: []byte(web + "{{ end }}\n")},
	}))

	for _, tt := range []struct {
		name, args, stdin string
		code              int
		want              string
	}{
		{"file", "--manifests own/web.yaml", "", 0, "own/web.yaml: 1 Service, 1 exported\n"},
		{"invalid file", "--manifests own/old/templates/a.yaml", "", 1, "isthmus: own/old/templates/a.yaml:5: "},
		{"no manifest", "--manifests helm/values.yaml", "", 1, "has no Kubernetes object"},
		{"stdin", "--manifests -", web, 0, "-: 1 Service, 1 exported\n"},
		{"invalid stdin", "--manifests -", invalid, 1, "isthmus: -:5: "},
		{"empty stdin", "--manifests -", "", 1, "has no Kubernetes object"},
		{"large stdin", "--manifests -", web + strings.Repeat(" ", manifest.MaxFileSize), 1, "has more than 8 MiB"},
		{"Helm's output", "--manifests helm", "", 0, "helm: 2 Services, 2 exported; 1 file not read: values.yaml\n"},
		{"one chart of it", "--manifests helm/web", "", 0, "helm/web: 2 Services, 2 exported\n"},
		{"invalid template", "--manifests bad", "", 1, "isthmus: bad/release/web/templates/a.yaml:5: "},
		{"source of a chart", "--manifests source", "", 0, "1 directory not read: web/\n"},
		{"manifests at the top", "--manifests own", "", 0, "own: 1 Service, 1 exported; 1 directory not read: old/\n"},
		{"watcher's directory", "-c watcher.yaml", "", 0, "bad: 0 Services, 0 exported; 1 directory not read: release/\n"},
		{"file as a watcher's directory", "-c file.yaml", "", 1, "not a directory"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			cmd := program(t.Context(), s.dir, strings.Fields("check "+tt.args)...)
			cmd.Stdin = strings.NewReader(tt.stdin)
			got, _ := cmd.CombinedOutput()

			require.Equal(t, tt.code, cmd.ProcessState.ExitCode(), string(got))
			require.Contains(t, string(got), tt.want)
		})
	}
}
