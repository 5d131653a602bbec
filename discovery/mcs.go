package discovery

import "fmt"

// Imported holds the fields of a Service that only ServiceImports need. Those are the objects by which the
// Multi-Cluster Services API (MCS, KEP-1645) shows an exported service in the importing clusters.
type Imported struct {
	AffinitySeconds     uint32 // timeout of session affinity; 0 means Kubernetes' default
	LocalTraffic        bool   // internalTrafficPolicy: Local
	TrafficDistribution string
	// Labels and Annotations are those that the ServiceExport exports.
	Labels, Annotations map[string]string
}

const (
	// MaxImported limits the exported labels and annotations of a service, in bytes.
	MaxImported = 4 << 10
	// maxAffinitySeconds is Kubernetes' limit for the timeout of session affinity: a day.
	maxAffinitySeconds = 86_400
)

// Validate returns an error if the fields exceed the model's bounds. It also checks the syntax of labels, because an
// API server would refuse a ServiceImport with an invalid one.
func (m *Imported) Validate() error {
	if m == nil {
		return nil
	}
	if m.AffinitySeconds > maxAffinitySeconds {
		return fmt.Errorf("session affinity of %d s, at most %d are allowed", m.AffinitySeconds, maxAffinitySeconds)
	}

	size := 0
	for _, list := range []map[string]string{m.Labels, m.Annotations} {
		for key, value := range list {
			size += len(key) + len(value)
			if err := ValidQualifiedName(key); err != nil {
				return fmt.Errorf("exported label or annotation %.80q %w", key, err)
			}
		}
	}
	if size > MaxImported {
		return fmt.Errorf("exported labels and annotations take %d bytes, at most %d are allowed", size, MaxImported)
	}

	for key, value := range m.Labels {
		if err := validOptional(value, ValidLabelValue, "exported label "+key+":"); err != nil {
			return err
		}
	}
	return validOptional(m.TrafficDistribution, ValidLabelValue, "traffic distribution")
}
