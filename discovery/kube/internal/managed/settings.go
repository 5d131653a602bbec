package managed

// The settings that create objects. Each has a ClusterRole with its name.
const (
	// Expose creates gateways for exported Services that have none. discovery/export says which.
	Expose = "expose"
	// MCS creates ServiceImports.
	MCS = "mcs"
	// Import adds EndpointSlices to Services that import.
	Import = "import"
)

// ByMark indexes created objects by "SETTING SERVICE".
const ByMark = "mark"

// IndexByMark is the index function of ByMark.
func IndexByMark(obj any) ([]string, error) {
	if service, setting := CreatedFor(obj); service != "" {
		return []string{setting + " " + string(service)}, nil
	}
	return nil, nil
}

// PermissionRemedy returns how to grant the watcher the permissions for a setting; "" means those that it always needs. Only a
// kustomize installation has the files.
func PermissionRemedy(setting string) string {
	const inValues = " in the values of `isthmus connect` or of the chart grants it; with kustomize, `kubectl apply -k deploy/components/"
	switch setting {
	case Import:
		return "`importServices: true`" + inValues + "import`"
	case Expose, MCS:
		return "`" + setting + "`" + inValues + setting + "`"
	}
	return "rerun `isthmus connect` or upgrade the chart; with kustomize, `kubectl apply -f deploy/base/rbac.yaml`"
}
