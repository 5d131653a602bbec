package kube

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/mirror"
)

// If most services or host names disappear at once, the source's caches may be wrong. So before the publisher withdraws
// their records from all clusters, it has the loss confirmed: a second, temporary Source lists the cluster again.

// relistOptionalWait is how long the second source waits for optional kinds. The publisher gives a confirmation one minute, and a broken
// kind that is not needed must not use that up.
const relistOptionalWait = 20 * time.Second

var errStillPresent = errors.New("still present in the source")

// Confirm lists the cluster again, bypassing the caches. It returns nil if none of the services in gone is exported, and
// none of those in emptied has an endpoint.
func (s *Source) Confirm(ctx context.Context, gone, emptied []discovery.Key) error {
	cfg := s.passiveConfig()

	// Which services exist does not depend on the cluster's record, or on what was published.
	cfg.Settings = Settings{Cluster: &discovery.Cluster{}}
	cfg.Table = nil

	k := s.controller.kinds
	needed := []*mirror.Mirror{k.entries, k.workloads} // the optional kinds that services and their endpoints come from
	relisted, err := relist(ctx, cfg, needed)
	if err != nil {
		return err
	}

	hasEndpoints := map[discovery.Key]bool{} // every exported service has an entry, even if it is false
	for _, service := range relisted.Services {
		hasEndpoints[service.Key()] = len(service.Counts) > 0
	}
	var present []discovery.Key
	for _, service := range gone {
		if _, isExported := hasEndpoints[service]; isExported {
			present = append(present, service)
		}
	}
	for _, service := range emptied {
		if hasEndpoints[service] {
			present = append(present, service)
		}
	}

	if len(present) > 0 {
		return fmt.Errorf("%d services, including %s: %w", len(present), slices.Min(present), errStillPresent)
	}
	return nil
}

// ConfirmHosts lists the cluster again, bypassing the caches. It returns nil if none of the hosts in gone is published.
func (s *Source) ConfirmHosts(ctx context.Context, gone []discovery.HostKey) error {
	cfg, current := s.passiveConfig(), s.settings() // cfg keeps the table, which says which namespace owns a name
	cfg.Settings = Settings{Cluster: current.Cluster, Publish: current.Publish}

	k := s.controller.kinds
	needed := append([]*mirror.Mirror{k.ingresses, k.gateways, k.listenerSets}, k.routes...) // the optional kinds that hosts come from
	relisted, err := relist(ctx, cfg, needed)
	if err != nil {
		return err
	}

	isPublished := map[discovery.HostKey]bool{}
	for _, host := range relisted.Hosts {
		isPublished[host.Key()] = host.Validate() == nil
	}
	present := slices.DeleteFunc(slices.Clone(gone), func(key discovery.HostKey) bool { return !isPublished[key] })
	if len(present) > 0 {
		return fmt.Errorf("%d hosts, including %s: %w", len(present), present[0].Name, errStillPresent)
	}
	return nil
}

// passiveConfig returns the configuration for a second source, which must not report, check or write anything.
func (s *Source) passiveConfig() Config {
	cfg := s.cfg
	cfg.Logger, cfg.Registerer, cfg.Checks, cfg.Listener, cfg.Makers, cfg.Pods = nil, nil, nil, nil, nil, nil
	cfg.Requests = nil
	cfg.ProbeNodes = false
	return cfg
}

// relist runs a second source, and returns its first update, which has the whole state of the cluster.
//
// A source continues without the optional kinds that it cannot list, and their records would look deleted. So relist
// fails if the second source cannot list a needed kind. needed has the first source's mirrors of these kinds.
func relist(ctx context.Context, cfg Config, needed []*mirror.Mirror) (*discovery.Update, error) {
	second, err := New(cfg)
	if err != nil {
		return nil, err
	}
	second.optionalWait = relistOptionalWait
	if ctx.Err() != nil {
		return nil, ctx.Err() // Run might emit an update before it notices that ctx has ended
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var relisted *discovery.Update
	var listErr error
	err = second.Run(ctx, func(u discovery.Update) {
		if !u.Whole {
			return
		}
		relisted = &u
		listErr = second.controller.kinds.checkRelisted(needed)
		cancel() // ends Run
	})

	if relisted == nil {
		return nil, fmt.Errorf("relisting the cluster: %w", errors.Join(err, ctx.Err()))
	}
	return relisted, listErr
}

// checkRelisted returns an error if k, of the second source, lacks one of the kinds that the first source has listed.
func (k *kinds) checkRelisted(ofFirstSource []*mirror.Mirror) (err error) {
	for _, first := range ofFirstSource {
		second := mirror.Find(k.all, first.Name)
		hasFailed := !second.WasListed() && second.IsInstalled()
		mayHaveRecords := first.WasListed() // the first source builds no records from a kind that it could not list either
		if hasFailed && mayHaveRecords {
			err = fmt.Errorf("%s cannot be listed: check the watcher's permissions and the API server", first)
		}
	}
	return err
}
