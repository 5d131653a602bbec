package isthmus

import (
	"math/rand/v2"
	"time"

	"github.com/coredns/caddy"
	"github.com/coredns/coredns/core/dnsserver"
	"github.com/coredns/coredns/plugin"
	clog "github.com/coredns/coredns/plugin/pkg/log"
)

// stopTimeout is how long the end of the process waits for the links: the
// snapshot is written then. A Pod of deploy/ has 35 s, and CoreDNS's lameduck
// takes 20 of them.
const stopTimeout = 10 * time.Second

// reloadWait is how long a reload waits for a new table. The largest takes 3 s, and a watcher that doesn't answer 5 s more.
var reloadWait = 10 * time.Second

func init() { plugin.Register(pluginName, setup) }

func setup(c *caddy.Controller) error {
	config, corefile := dnsserver.GetConfig(c), c.Context()
	if config.Debug {
		clog.D.Set() // CoreDNS sets it only after the snapshot has been read
	}
	s, err := parse(c)
	if err != nil {
		return plugin.Error(pluginName, err)
	}
	shared, err := links.open(s.link)
	if err != nil {
		return plugin.Error(pluginName, c.Errf("%v", err))
	}
	p := newIsthmus(s, shared, defaultMetrics(), rand.Uint64)
	config.AddPlugin(func(next plugin.Handler) plugin.Handler {
		if shared.steerer != nil {
			return newPublishedServer(s, shared.steerer)
		}
		p.Next = next
		return p
	})
	c.OnStartup(func() error {
		links.acquire(shared, corefile)
		if err := links.waitForTable(shared, corefile); err != nil {
			return plugin.Error(pluginName, err)
		}
		// All plugins of the server block are there now, also those after us.
		p.server = serverAddresses(config.ListenHosts)
		p.metadata = config.Handler("metadata") != nil
		if s.link.insecure {
			log.Warningf("Link to watchers %s is neither encrypted nor authenticated (insecure)", s.link.watchers)
		}
		return nil
	})
	reload := false // of this Corefile, by another one
	c.OnRestart(func() error {
		reload = true
		return nil
	})
	c.OnRestartFailed(func() error {
		reload = false
		links.release(func(user caddy.Context) bool { return user != corefile })
		return nil
	})
	release := func() { links.release(func(user caddy.Context) bool { return user == corefile }) }
	c.OnShutdown(func() error {
		if reload { // otherwise queries are still answered, for as long as health's lame duck lasts
			release()
		}
		return nil
	})
	c.OnFinalShutdown(func() error {
		release()
		if err := links.wait(stopTimeout); err != nil {
			return plugin.Error(pluginName, err)
		}
		return nil
	})
	return nil
}
