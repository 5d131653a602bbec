package discovery

import (
	"fmt"
	"slices"
)

// MaxSubsets limits the subsets of one export.
const MaxSubsets = 32

// Subset is the part of an export's endpoints that a subset of an Istio DestinationRule selects.
// The labels stay in the exporting cluster.
type Subset struct {
	Name         string
	Ready, Total uint32
	// Groups are its ready endpoints, or some of them if there are too many. Only the exporting cluster dials them.
	Groups []PodGroup
}

func (s Subset) validate() error {
	if err := ValidLabel(s.Name); err != nil {
		return fmt.Errorf("subset %.80q %w", s.Name, err)
	}
	if s.Ready > s.Total || s.Total > MaxCount {
		return fmt.Errorf("subset %s: count %d/%d is not in order", s.Name, s.Ready, s.Total)
	}
	return nil
}

// Subset returns the subset with a name, or nil.
func (s *Service) Subset(name string) *Subset {
	i := slices.IndexFunc(s.Subsets, func(subset Subset) bool { return subset.Name == name })
	if i < 0 {
		return nil
	}
	return &s.Subsets[i]
}
