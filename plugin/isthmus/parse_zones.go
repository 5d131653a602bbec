package isthmus

import (
	"fmt"
	"slices"
	"strings"

	"github.com/coredns/coredns/plugin"
)

// setZones reads the zones, by default those of the server block. A server block for the root zone selects
// defaultZone, so that the plugin never claims the whole DNS.
func (s *stanza) setZones(args, block []string) error {
	inherited := len(args) == 0
	if inherited {
		args = block
	}

	for _, arg := range args {
		origins, err := originsOf(arg)
		if err != nil {
			return err
		}
		s.writtenOrigins = append(s.writtenOrigins, origins...)
		if inherited && origins[0] == "." {
			origins = []string{defaultZone}
		}
		s.origins = append(s.origins, origins...)
	}

	if slices.Contains(s.origins, ".") {
		return fmt.Errorf("the root zone is not supported: omit it to use %s", defaultZone)
	}
	return nil
}

// setMCS reads the zones that follow the Multi-Cluster Services API. They need not be among the stanza's zones.
func (s *stanza) setMCS(args []string) error {
	for _, arg := range args {
		origins, err := originsOf(arg)
		if err != nil {
			return err
		}
		if origins[0] == "." || isReverse(origins[0]) {
			return fmt.Errorf("mcs zone %q: want a domain such as clusterset.local", arg)
		}
		s.mcs = append(s.mcs, origins...)
	}
	return nil
}

// originsOf normalizes a zone argument: a domain name, or the CIDR of a reverse zone. A CIDR that does not end at a
// label boundary has several origins: 10.0.0.0/9 has 128.
func originsOf(arg string) ([]string, error) {
	origins := plugin.Host(arg).NormalizeExact()
	if len(origins) == 0 || slices.Contains(origins, "") || strings.Contains(origins[0], `\`) {
		return nil, fmt.Errorf("zone %q is not a domain name", arg)
	}
	if limit := maxNameLength - len("hostmaster."); len(origins[0]) > limit {
		return nil, fmt.Errorf("zone %q is too long for its SOA record: want at most %d characters", arg, limit)
	}
	return origins, nil
}

// makeZones turns each distinct origin into a zone of its kind.
func (s *stanza) makeZones() error {
	// The records of MCS and reverse zones point to names in the stanza's first plain zone.
	var targetZone *zone
	isPlain := func(origin string) bool { return !isReverse(origin) && !slices.Contains(s.mcs, origin) }
	if i := slices.IndexFunc(s.origins, isPlain); i >= 0 {
		targetZone = newZone(zonePlain, s.origins[i], nil)
	}

	all := slices.Concat(s.origins, s.mcs)
	slices.Sort(all)
	for _, origin := range slices.Compact(all) {
		switch {
		case slices.Contains(s.mcs, origin):
			s.zones = append(s.zones, newZone(zoneMCS, origin, targetZone))
		case !isReverse(origin):
			s.zones = append(s.zones, newZone(zonePlain, origin, nil))
		case targetZone == nil:
			return fmt.Errorf("reverse zone %s needs a forward zone for its PTR records: add one, such as global", origin)
		case !parseReverse(origin).IsValid():
			// Such as 0/25.2.0.192.in-addr.arpa (RFC 2317), which holds no address.
			return fmt.Errorf("reverse zone %s is not an address or prefix: specify a CIDR, such as 192.0.2.0/25", origin)
		default:
			s.zones = append(s.zones, newZone(zoneReverse, origin, targetZone))
		}
	}
	return nil
}
