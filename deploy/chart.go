// Package deploy holds the manifests. `isthmus connect` installs the Helm chart from here.
package deploy

import (
	"embed"
	"io/fs"

	"helm.sh/helm/v4/pkg/chart/loader/archive"
	chart "helm.sh/helm/v4/pkg/chart/v2"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
)

//go:embed Chart.yaml values.yaml values.schema.json templates/* base/*.yaml
//go:embed components/*/rbac.yaml components/tunnel/tunnel.yaml components/tunnel/autoscaler.yaml components/import/uninstall-*.yaml
//go:embed components/*/network-policy.yaml components/dns-forwarder/forwarder.yaml
//go:embed components/publish/nameserver.yaml components/publish/Corefile
//go:embed overlays/cert-manager/certificates.yaml overlays/monitoring/*.yaml
var files embed.FS

// Chart returns this directory as a Helm chart.
func Chart() (*chart.Chart, error) {
	var all []*archive.BufferedFile
	err := fs.WalkDir(files, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		data, err := files.ReadFile(name)
		all = append(all, &archive.BufferedFile{Name: name, Data: data})
		return err
	})
	if err != nil {
		return nil, err
	}
	return loader.LoadFiles(all)
}

// Stub has the files that make a cluster's DNS forward the zone `global` to 10.96.0.53.
//
//go:embed stub/*
var Stub embed.FS
