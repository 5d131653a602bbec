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

// Before the publisher withdraws most records of a kind, it has a second source read the cluster.

// relistOptionalWait is how long the second source waits for optional kinds. The publisher gives a confirmation one minute, and a broken
// kind that is not needed must not use that up.
const relistOptionalWait = 20 * time.Second

var errStillPresent = errors.New("still present in the source")

// Confirm lists the cluster again, bypassing the caches. It returns nil if none of the services in gone is exported, and none of those in
// emptied has an endpoint.
func (s *Source) Confirm(ctx context.Context, gone, emptied []discovery.Key) error {
	cfg := s.passiveConfig()
	cfg.Settings = Settings{Cluster: &discovery.Cluster{}}
	cfg.Cluster, cfg.Table = nil, nil
	k := s.controller.kinds
	whole, err := relist(ctx, cfg, []*mirror.Mirror{k.entries, k.workloads})
	if err != nil {
		return err
	}

	endpoints := map[discovery.Key]int{}
	for _, service := range whole.Services {
		endpoints[service.Key()] = len(service.Counts)
	}
	present := slices.DeleteFunc(slices.Clone(gone), func(key discovery.Key) bool { _, exported := endpoints[key]; return !exported })
	present = append(present, slices.DeleteFunc(slices.Clone(emptied), func(key discovery.Key) bool { return endpoints[key] == 0 })...)
	if len(present) > 0 {
		return fmt.Errorf("%d services, including %s: %w", len(present), slices.Min(present), errStillPresent)
	}
	return nil
}

// ConfirmHosts lists the cluster again, bypassing the caches. It returns nil if none of the hosts in gone is published.
func (s *Source) ConfirmHosts(ctx context.Context, gone []discovery.HostKey) error {
	cfg, now := s.passiveConfig(), s.settings() // it keeps the table, which says who owns a name
	cfg.Settings = Settings{Cluster: now.Cluster, Publish: now.Publish}
	k := s.controller.kinds
	whole, err := relist(ctx, cfg, append([]*mirror.Mirror{k.ingresses, k.gateways, k.listenerSets}, k.routes...))
	if err != nil {
		return err
	}

	isPublished := map[discovery.HostKey]bool{}
	for _, host := range whole.Hosts {
		isPublished[host.Key()] = host.Validate() == nil
	}
	present := slices.DeleteFunc(slices.Clone(gone), func(key discovery.HostKey) bool { return !isPublished[key] })
	if len(present) > 0 {
		return fmt.Errorf("%d hosts, including %s: %w", len(present), present[0].Name, errStillPresent)
	}
	return nil
}

// passiveConfig returns the configuration without all that reports, checks or writes.
func (s *Source) passiveConfig() Config {
	cfg := s.cfg
	cfg.Logger, cfg.Registerer, cfg.Checks, cfg.Listener, cfg.Makers, cfg.Pods = nil, nil, nil, nil, nil, nil
	cfg.Gateways, cfg.Expose, cfg.MCS, cfg.Problems, cfg.Requests = nil, nil, nil, nil, nil
	cfg.ProbeNodes = false
	return cfg
}

// relist returns the first update of a new source. That continues without optional kinds, so relist fails if it lacks one of needed
// that was listed before.
func relist(ctx context.Context, cfg Config, needed []*mirror.Mirror) (*discovery.Update, error) {
	second, err := New(cfg)
	if err != nil {
		return nil, err
	}
	second.optionalWait = relistOptionalWait
	if ctx.Err() != nil {
		return nil, ctx.Err() // Run may be quicker than the end of its context
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var whole *discovery.Update
	var unlisted error
	err = second.Run(ctx, func(u discovery.Update) {
		if !u.Whole {
			return
		}
		whole = &u
		for _, m := range needed {
			again := mirror.Find(second.controller.kinds.all, m.Name)
			if m.WasListed() && !again.WasListed() && again.IsInstalled() {
				unlisted = fmt.Errorf("%s cannot be listed: check the watcher's permissions and the API server", m)
			}
		}
		cancel()
	})
	if whole == nil {
		return nil, fmt.Errorf("relisting the cluster: %w", errors.Join(err, ctx.Err()))
	}
	return whole, unlisted
}
