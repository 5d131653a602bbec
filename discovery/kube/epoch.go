package kube

import (
	"context"
	"errors"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery/kube/kubernetes"
	"github.com/isthmus-dns/isthmus/internal/pkg/persist"
)

// EpochName is the ConfigMap with the state that must outlive all watchers: the last allocated epoch, as a decimal number; the names of the
// remote clusters, separated by spaces; whether the cluster is drained; and revocations and retirements.
const (
	EpochName  = "isthmus-epoch"
	drainedKey = "drained" // "true" or not there
	closeAtKey = "closeAt" // RFC 3339, or not there
)

// NextEpoch implements replica.Epochs, by compare-and-swap on the ConfigMap's resourceVersion.
func (s *Source) NextEpoch(ctx context.Context, atLeast uint64) (uint64, error) {
	return s.store().NextEpoch(ctx, atLeast)
}

// Known returns the clusters that Remember stored last.
func (s *Source) Known(ctx context.Context) ([]string, error) { return s.store().Known(ctx) }

// Remember stores the names of the known remote clusters.
func (s *Source) Remember(ctx context.Context, clusters []string) error {
	return s.store().Remember(ctx, clusters)
}

// UpdateAccess implements replica.AccessStore.
func (s *Source) UpdateAccess(ctx context.Context, update func(stored string) string) error {
	return s.store().UpdateAccess(ctx, update)
}

func (s *Source) store() persist.Store { return persist.Store{Backend: stateMap{s}} }

// stateMap implements persist.Backend with the ConfigMap.
type stateMap struct{ *Source }

func (m stateMap) Read(ctx context.Context, key string) (string, error) {
	data, err := m.readState(ctx)
	return data[key], err
}

var errUnchanged = errors.New("nothing to write")

func (m stateMap) Update(ctx context.Context, key string, change func(stored string) (string, error)) error {
	err := m.updateState(ctx, func(data map[string]string) (err error) {
		before := data[key]
		if data[key], err = change(before); err != nil {
			return fmt.Errorf("in ConfigMap %s: %w (restore the last %s, or delete the ConfigMap)", EpochName, err, key)
		}
		if data[key] == before {
			return errUnchanged
		}
		return nil
	})
	if errors.Is(err, errUnchanged) {
		return nil
	}
	return err
}

// readState returns what is in the ConfigMap, nothing if there is none.
func (s *Source) readState(ctx context.Context) (map[string]string, error) {
	found, err := s.cfg.Client.CoreV1().ConfigMaps(s.cfg.Namespace).Get(ctx, EpochName, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return found.Data, nil
}

// updateState changes the ConfigMap, and retries on conflicts.
func (s *Source) updateState(ctx context.Context, change func(data map[string]string) error) error {
	all := s.cfg.Client.CoreV1().ConfigMaps(s.cfg.Namespace)
	for {
		stored, err := all.Get(ctx, EpochName, metav1.GetOptions{})
		missing := apierrors.IsNotFound(err)
		if err != nil && !missing {
			return err
		}
		if missing {
			stored = &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: EpochName}}
		}
		if stored.Data == nil {
			stored.Data = map[string]string{}
		}
		if err := change(stored.Data); err != nil {
			return err
		}
		if missing {
			_, err = all.Create(ctx, stored, metav1.CreateOptions{})
		} else {
			_, err = all.Update(ctx, stored, metav1.UpdateOptions{}) // with the resourceVersion that was read
		}
		if !apierrors.IsConflict(err) && !apierrors.IsAlreadyExists(err) && (missing || !apierrors.IsNotFound(err)) {
			return err
		}
		s.metrics.epochConflicts.Inc()
	}
}

// EpochAfter returns the epoch after the stored one, which is "" for none, and after the highest one that was seen anywhere.
func EpochAfter(stored string, seen uint64) (uint64, error) { return persist.EpochAfter(stored, seen) }

// Drained reports whether [Drain] has drained the cluster.
func (s *Source) Drained(ctx context.Context) (bool, error) {
	drain, err := s.DrainState(ctx)
	return drain.Drained, err
}

// DrainState is what `isthmus drain` stores.
type DrainState struct {
	Drained bool
	CloseAt time.Time // see discovery.Cluster; zero: never
}

// DrainState returns what [SetDrainState] has stored. An unreadable time means never.
func (s *Source) DrainState(ctx context.Context) (DrainState, error) {
	data, err := s.readState(ctx)
	if err != nil {
		return DrainState{}, fmt.Errorf("drain state: %w", err)
	}
	if data[drainedKey] != "true" { // older versions leave the time behind
		return DrainState{}, nil
	}
	closeAt, _ := time.Parse(time.RFC3339, data[closeAtKey])
	return DrainState{true, closeAt}, nil
}

// Drain sets whether a cluster is drained, in the namespace of its watchers.
func Drain(ctx context.Context, client kubernetes.Interface, namespace string, drained bool) error {
	return SetDrainState(ctx, client, namespace, DrainState{Drained: drained})
}

// SetDrainState is Drain with a time for open connections.
func SetDrainState(ctx context.Context, client kubernetes.Interface, namespace string, drain DrainState) error {
	m, _ := newMetrics(nil) // it can't fail without a registry
	s := &Source{cfg: Config{Client: client, Namespace: namespace}, metrics: m}
	err := s.updateState(ctx, func(data map[string]string) error {
		delete(data, drainedKey)
		delete(data, closeAtKey)
		if drain.Drained {
			data[drainedKey] = "true"
		}
		if !drain.CloseAt.IsZero() {
			data[closeAtKey] = drain.CloseAt.UTC().Format(time.RFC3339)
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("ConfigMap %s in namespace %s: %w", EpochName, namespace, err)
	}
	return nil
}
