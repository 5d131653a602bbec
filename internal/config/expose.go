package config

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/validate/content"

	"github.com/isthmus-dns/isthmus/discovery/export"
)

// Expose is how other clusters reach exported Services that have no gateway. The file has Type alone, or one of the others.
type Expose struct {
	Type         string // one of the choices; "" with Gateway
	LoadBalancer struct {
		Class       string            `yaml:"class"`
		Annotations map[string]string `yaml:"annotations"`
		// SourceRanges are the CIDRs of clients that are let in; none: all.
		SourceRanges []string `yaml:"sourceRanges"`
		NoNodePorts  bool     `yaml:"nodePorts" written:"negated"`
	} `yaml:"loadBalancer"`
	Gateway export.Object `yaml:"gateway"`
}

// The choices.
const (
	ExposeNone         = "none"
	ExposeTunnel       = "tunnel" // nothing is created: the cluster's tunnel routes to the Service
	ExposeNodePort     = "nodePort"
	ExposeLoadBalancer = "loadBalancer"
)

// Wanted converts the setting to the form that sources use.
func (e *Expose) Wanted() export.Expose {
	switch e.Type {
	case ExposeNone:
		return export.Expose{}
	case ExposeTunnel:
		return export.Expose{Tunnel: true}
	case ExposeLoadBalancer:
		lb := &e.LoadBalancer
		return export.Expose{
			Type: corev1.ServiceTypeLoadBalancer, Class: lb.Class, Annotations: lb.Annotations,
			SourceRanges: lb.SourceRanges, NoNodePorts: lb.NoNodePorts,
		}
	}
	return export.Expose{Type: corev1.ServiceTypeNodePort, Gateway: e.Gateway}
}

func (d *decoder) validateExpose(c *Config) {
	e, balancer, gateway := &c.Expose, d.isSet("expose.loadBalancer"), d.isSet("expose.gateway")
	switch {
	case balancer && gateway:
		d.invalid("expose", "has loadBalancer and gateway: give one of them")
	case balancer:
		e.Type = ExposeLoadBalancer
	case gateway:
		e.Type = ""
	case e.Type == "gateway":
		d.invalid("expose", "gateway has no name: write expose: {gateway: NAMESPACE/NAME}")
	default:
		d.checkEnum("expose", e.Type, ExposeNone, ExposeTunnel, ExposeNodePort, ExposeLoadBalancer)
	}
	if e.Type != ExposeNone && e.Type != ExposeTunnel && d.noAPIServer(c) {
		d.invalid("expose", "needs an API server to create objects in: remove it, or give source: {kubernetes: {}}")
	}
	name := func(s string) error {
		if len(content.IsLabelKey(strings.ToLower(s))) > 0 {
			return errors.New("is not a name like example.com/internal")
		}
		return nil
	}
	d.checkString("expose.loadBalancer.class", e.LoadBalancer.Class, name)
	for _, key := range slices.Sorted(maps.Keys(e.LoadBalancer.Annotations)) {
		d.checkString(fmt.Sprintf("expose.loadBalancer.annotations[%.80q]", key), key, name)
	}
	const ranges = "expose.loadBalancer.sourceRanges"
	if d.isSet(ranges) && len(e.LoadBalancer.SourceRanges) == 0 {
		d.invalid(ranges, "is empty, which would allow all sources: give CIDRs, or remove the field to allow all")
	}
	for i, cidr := range e.LoadBalancer.SourceRanges {
		d.checkString(fmt.Sprintf("%s[%d]", ranges, i), cidr, validRange)
	}
}

// validRange accepts a CIDR in its usual form. Kubernetes and clouds read other forms differently, or refuse them later.
func validRange(s string) error {
	if a, err := netip.ParseAddr(s); err == nil && a.Zone() == "" {
		return fmt.Errorf("is one address: write %s", netip.PrefixFrom(a.Unmap(), a.Unmap().BitLen()))
	}
	p, err := netip.ParsePrefix(s)
	switch {
	case err != nil || p.Addr().Is4In6():
		return errors.New("is not a CIDR: write one like 198.51.100.0/24 or 2001:db8::/32")
	case p != p.Masked():
		return fmt.Errorf("has an address within the range: write %s, or %s for this address alone", p.Masked(), netip.PrefixFrom(p.Addr(), p.Addr().BitLen()))
	}
	return nil
}
