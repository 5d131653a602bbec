package agent

import (
	"errors"
	"slices"

	"github.com/coredns/caddy"
	"github.com/coredns/coredns/core/dnsserver"
)

const readyDirective = "ready"

// The ready plugin adds three startup hooks for each server block. The first two open its port, and the third registers the plugins
// whose readiness it reports.
const hooksPerBlock, registeringHook = 3, 2

var errReadyHooks = errors.New("dns: this version of the ready plugin starts differently: its port can't be opened last")

// lateReady starts CoreDNS's ready plugin after the DNS servers. By itself, that plugin answers 200 before it knows whom to ask, and
// before the DNS sockets are open. One such answer would bring queries to an agent without a table, and let a rollout proceed.
//
// Reloads are left to the plugin. Its early 200 is then wrong only for a server that has never had a table.
type lateReady struct {
	earlierHooks int            // the number of startup hooks of the plugins that precede the ready plugin
	hooks        []func() error // the ready plugin's startup hooks, taken from the instance
}

// intercept takes the plugin's startup hooks from each instance that is set up while isFirstStart holds.
func (r *lateReady) intercept(isFirstStart func() bool) {
	position := slices.Index(dnsserver.Directives, readyDirective)
	if position < 0 { // the demo has no ready plugin
		return
	}

	after := func(directive string, do func(*caddy.Instance)) {
		caddy.RegisterParsingCallback(serverType, directive, func(caddy.Context) error {
			if isFirstStart() {
				all := caddy.Instances()
				do(all[len(all)-1])
			}
			return nil
		})
	}
	after(dnsserver.Directives[position-1], func(i *caddy.Instance) {
		r.earlierHooks = len(i.OnStartup)
	})
	after(readyDirective, func(i *caddy.Instance) {
		r.hooks = slices.Clone(i.OnStartup[r.earlierHooks:])
		i.OnStartup = i.OnStartup[:r.earlierHooks]
	})
}

// start registers the plugins of all server blocks, and then opens the ports.
func (r *lateReady) start() error {
	if len(r.hooks)%hooksPerBlock != 0 {
		return errReadyHooks
	}

	var register, open []func() error
	for block := range slices.Chunk(r.hooks, hooksPerBlock) {
		register = append(register, block[registeringHook])
		open = append(open, block[:registeringHook]...)
	}

	for _, hook := range slices.Concat(register, open) {
		if err := hook(); err != nil {
			return err
		}
	}
	return nil
}
