package config

import (
	"cmp"
	"errors"
	"net/netip"
	"strings"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
)

// Gateway is an entry of a gateway set; several entries with one name make one
// set. Exactly one of Addresses, Hostname, Service, Ingress and Gateway is set.
type Gateway struct {
	Name      string       `yaml:"name"`
	Addresses []netip.Addr `yaml:"addresses"`
	Hostname  string       `yaml:"hostname"`
	// Service, Ingress and Gateway name an object whose addresses are used.
	Service export.Object `yaml:"service"`
	Ingress export.Object `yaml:"ingress"`
	Gateway export.Object `yaml:"gateway"`
	// Port is 0 for the object's only port, or else each service's own.
	Port   int    `yaml:"port"`
	Zone   string `yaml:"zone"`
	Weight int    `yaml:"weight"`
	Check  Check  `yaml:"check"`
}

// Check is how remote clusters health-check a gateway.
type Check struct {
	Type discovery.Check `yaml:"type"`
}

// Entries returns the gateways in the form that sources make sets of.
func (c *Config) Entries() []export.SetEntry {
	var out []export.SetEntry
	for _, g := range c.Gateways {
		e := export.SetEntry{Set: g.Name, Gateway: discovery.Gateway{
			Addresses: g.Addresses, Hostname: g.Hostname, Port: uint16(g.Port), Kind: discovery.GatewayStatic,
			Zone: g.Zone, Weight: uint32(g.Weight), Check: g.Check.Type,
		}}
		switch none := (export.Object{}); {
		case g.Service != none:
			e.From, e.Object = export.FromService, g.Service
		case g.Ingress != none:
			e.From, e.Object = export.FromIngress, g.Ingress
		case g.Gateway != none:
			e.From, e.Object = export.FromGateway, g.Gateway
		}
		out = append(out, e)
	}
	return out
}

// GatewaySets returns the gateways whose addresses are in the file.
func (c *Config) GatewaySets() []discovery.GatewaySet {
	sets, _ := export.GatewaySets(c.Entries(), export.SetInput{})
	return sets
}

func (d *decoder) validateGateway(path string, g *Gateway) {
	d.checkString(path+".name", g.Name, discovery.ValidLabel)
	d.checkString(path+".hostname", g.Hostname, func(s string) error {
		if _, err := netip.ParseAddr(s); err == nil {
			return errors.New("is an IP address: give it in addresses")
		}
		return validHost(s)
	})
	d.checkString(path+".zone", g.Zone, discovery.ValidLabelValue)
	d.checkRange(path+".port", g.Port, 65535)
	d.checkRange(path+".weight", g.Weight, discovery.MaxWeight)
	g.Name, g.Weight = cmp.Or(g.Name, discovery.DefaultGatewaySet), cmp.Or(g.Weight, 1)
	g.Check.Type = cmp.Or(g.Check.Type, discovery.CheckTCP)
	g.Hostname = strings.TrimSuffix(g.Hostname, ".")
	d.checkUnicast(path+".addresses", g.Addresses)
	var given []string
	for _, name := range []string{"addresses", "hostname", "service", "ingress", "gateway"} {
		if d.isSet(path+"."+name) && (name != "addresses" || len(g.Addresses) > 0) {
			given = append(given, name)
		}
	}
	switch {
	case len(given) == 0:
		d.invalid(path, "has no address: give addresses, hostname, service, ingress or gateway")
	case len(given) > 1:
		d.invalid(path, "has %s: give one of them", strings.Join(given, " and "))
	}
}
