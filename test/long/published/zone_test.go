//go:build linux

package published

import (
	"encoding/json"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

func TestVisitorsSeeOnlyPublishedHosts(t *testing.T) {
	t.Parallel()
	in := newInternet(t)
	in.publish(shop)
	in.start(shop)

	for resolver, address := range resolvers {
		for _, name := range []string{shop, "www.example.com"} {
			page, err := in.visit(address, name, "80")
			require.NoError(t, err, resolver)
			require.Equal(t, "west", page, "%s through %s", name, resolver)
		}
	}
	for name, qtype := range map[string]uint16{
		"west.shop":            dns.TypeA,
		"east.shop":            dns.TypeA,
		"east.east.shop":       dns.TypeA,
		"_http._tcp.east.shop": dns.TypeSRV,
		"_clusters":            dns.TypeTXT,
		"_why.east.shop":       dns.TypeTXT,
	} {
		inside, err := in.west.exchange(agentIP, question(name+".global", qtype))
		require.NoError(t, err)
		require.NotEmpty(t, inside.Answer, "%s resolves in the cluster", name)
		for _, server := range []string{in.west.nameServerIP, in.east.nameServerIP, unboundIP, bindIP} {
			assert.Equal(t, "NXDOMAIN", in.lookup(server, name+"."+zone, qtype), "%s at %s", name, server)
		}
		assert.Equal(t, "REFUSED", in.lookup(in.west.nameServerIP, name+".global", qtype), name)
	}
	assert.Equal(t, "NXDOMAIN", in.lookup(unboundIP, "_why."+shop, dns.TypeTXT))
}

// childZone returns the apex of a zone with one name server.
func childZone(nameServer string) string {
	return fmt.Sprintf("@ 60 SOA %[1]s. hostmaster.example.com. 1 14400 3600 1209600 1\n@ 60 NS %[1]s.\n", nameServer)
}

// serveZone runs Knot at a new address. setting is a further one for the zone.
func (in *internet) serveZone(address, origin, text, setting string) {
	in.shell("ip addr add %s dev lo", address)
	in.write(address+"/zone", "%s\n", text)
	conf := in.write(address+"/knot.conf", knotConf+"    %[4]s\n", address, filepath.Join(in.dir, address), origin, setting)
	in.program("knot-"+address, need.Program(in.t, "knotd"), "-c", conf).Start()

	require.EventuallyWithT(in.t, func(c *assert.CollectT) {
		reply, err := in.exchange(address, question(origin, dns.TypeSOA))
		require.NoError(c, err)
		require.NotEmpty(c, reply.Answer)
	}, patience, pollInterval, "Knot loads %s", origin)
}

// zoneFile has the apex NS records and the SOA minimum that the name servers would put in place of others.
const zoneFile = `$TTL 1h
@       SOA    ns-west.example.com. hostmaster ( 7 4h 1h 2w ; timers
               5 )
        1d NS  ns-west.example.com.
        1d NS  ns-east.example.com.
        MX     10 mail
        CAA    0 iodef "mailto:security@example.com"
_dmarc  TXT    "v=DMARC1; p=none; rua=mailto:reports@example.com"
Mail    60 A   192.0.2.25
        AAAA   2001:db8::25
My\032Printer._ipp._tcp SRV 0 0 631 mail
*.any   A      192.0.2.1
a.b.any TXT    "below an empty non-terminal"
*.alias CNAME  mail
broken  CNAME  absent
away    CNAME  example.net.
inward  CNAME  www.lab
onto    CNAME  lab
_acme-challenge.mail NS ns.example.net.
cut.any NS     mail
sibling NS     ns.lab
$ORIGIN lab.` + zone + `.
@       NS     NS
        NS     ns.example.net.
        DS     1 13 2 0123456789ABCDEF0123456789ABCDEF0123456789ABCDEF0123456789ABCDEF
ns      A      192.0.2.53
        AAAA   2001:db8::53
*       TXT    occluded
deep    NS     ns.example.org.
`

func TestZoneFileAgreesWithKnot(t *testing.T) {
	t.Parallel()
	const knotIP = "203.0.113.4"
	in := newInternet(t)
	in.records = zoneFile
	for i := range 13 {
		in.records += fmt.Sprintf("big.%s. NS ns%d.big.%[1]s.\nns%[2]d.big.%[1]s. AAAA 2001:db8::%[2]d\n", zone, i)
	}
	in.serveZone(knotIP, zone, in.records, "")
	in.publish(shop)
	in.start(shop)

	for _, q := range questionsFor(t, zone, in.records) {
		assert.Equal(t, in.describeReply(knotIP, q), in.describeReply(in.west.nameServerIP, q), q.String())
	}

	withoutEDNS, err := in.exchange(in.west.nameServerIP, new(dns.Msg).SetQuestion("www.big."+zone+".", dns.TypeA))
	require.NoError(t, err)
	require.True(t, withoutEDNS.Truncated, "the glue does not fit (RFC 9471): %s", withoutEDNS)
}

// questionsFor returns those for the names of a zone file and the names above and below them, with their own and the usual types.
func questionsFor(t *testing.T, origin, text string) []dns.Question {
	all := map[dns.Question]bool{}
	parser := dns.NewZoneParser(strings.NewReader(text), origin, "")
	parser.SetDefaultTTL(1)
	for rr, ok := parser.Next(); ok; rr, ok = parser.Next() {
		owner := rr.Header().Name
		names := []string{"absent." + owner, "absent.too." + owner}
		names = append(names, strings.Replace(owner, "*", "x", 1), strings.Replace(owner, "*", "x.y", 1))
		for _, start := range dns.Split(owner) {
			if dns.IsSubDomain(origin+".", owner[start:]) {
				names = append(names, owner[start:])
			}
		}
		for _, name := range names {
			for _, qtype := range []uint16{rr.Header().Rrtype, dns.TypeA, dns.TypeTXT, dns.TypeNS, dns.TypeDS} {
				all[dns.Question{Name: name, Qtype: qtype}] = true
			}
		}
	}
	require.NoError(t, parser.Err())
	return slices.Collect(maps.Keys(all))
}

// describeReply returns the rcode, the flags and the sorted records. It leaves out the additional section unless that is glue.
func (in *internet) describeReply(server string, q dns.Question) string {
	reply, err := in.exchange(server, question(q.Name, q.Qtype))
	require.NoError(in.t, err)

	sections := map[string][]dns.RR{"answer": reply.Answer, "authority": reply.Ns}
	if len(reply.Ns) > 0 {
		sections["glue"] = reply.Extra
	}
	var lines []string
	for section, records := range sections {
		for _, rr := range records {
			if rr.Header().Rrtype != dns.TypeOPT {
				lines = append(lines, section+" "+strings.ToLower(rr.String()))
			}
		}
	}
	slices.Sort(lines)
	header := fmt.Sprintf("%s aa=%t tc=%t\n", dns.RcodeToString[reply.Rcode], reply.Authoritative, reply.Truncated)
	return header + strings.Join(lines, "\n")
}

// sign gives both name servers one key, which Unbound trusts and the parent zone refers to.
func (in *internet) sign() {
	key := &dns.DNSKEY{
		Hdr:   dns.RR_Header{Name: zone + ".", Rrtype: dns.TypeDNSKEY, Class: dns.ClassINET, Ttl: 3600},
		Flags: dns.ZONE | dns.SEP, Protocol: 3, Algorithm: dns.ECDSAP256SHA256,
	}
	private, err := key.Generate(256)
	require.NoError(in.t, err)
	in.write("zone.private", "%s", key.PrivateKeyString(private))
	public := in.write("zone.key", "%s\n", key)
	in.plugins = fmt.Sprintf("dnssec {\nkey file %s\n}", public)
	in.unbound = "trust-anchor-file: " + public
	in.delegations += key.ToDS(dns.SHA256).String() + "\n"
}

const (
	plainChildIP, signedChildIP = "203.0.113.4", "203.0.113.5"

	signedRecords = `shop TXT "static"
plain      NS     ns.plain
ns.plain   A      ` + plainChildIP + `
signed     NS     ns.signed
ns.signed  A      ` + signedChildIP + `
to-plain   CNAME  b.plain
to-signed  CNAME  b.signed
`
)

// serveChildren starts the zones that signedRecords delegate, and returns the DS record of the signed one.
func (in *internet) serveChildren() string {
	in.serveZone(plainChildIP, "plain."+zone, childZone("ns.plain."+zone)+"* TXT child\nns A "+plainChildIP, "")
	in.serveZone(signedChildIP, "signed."+zone, childZone("ns.signed."+zone)+"* TXT child\nns A "+signedChildIP, "dnssec-signing: on")

	reply, err := in.exchange(signedChildIP, question("signed."+zone, dns.TypeCDS))
	require.NoError(in.t, err)
	require.Len(in.t, reply.Answer, 1)
	return strings.Replace(reply.Answer[0].String(), "CDS", "DS", 1)
}

func TestUnboundValidatesSignedZone(t *testing.T) {
	t.Parallel()
	in := newInternet(t)
	in.records = signedRecords + in.serveChildren()
	in.sign()
	in.publish(shop, "fresh."+zone, "*.any."+zone)
	in.start(shop)

	// The denials come first: Unbound would use a wrong one for the queries after it (RFC 8198).
	for _, tc := range []struct {
		name  string
		qtype uint16
		want  string
	}{
		{"unknown." + zone, dns.TypeA, "NODATA"}, // the plugin's denials are compact (RFC 9824)
		{"any." + zone, dns.TypeA, "NODATA"},
		{"fresh." + zone, dns.TypeAAAA, "NODATA"},
		{shop, dns.TypeAAAA, "NODATA"},
		{"fresh." + zone, dns.TypeA, in.west.ingressIP},
		{"a.any." + zone, dns.TypeA, in.west.ingressIP},
		{shop, dns.TypeTXT, `"static"`},
		{zone, dns.TypeNS, "ns-east.example.com. ns-west.example.com."},
	} {
		query := question(tc.name, tc.qtype)
		query.AuthenticatedData = true
		reply, err := in.exchange(unboundIP, query)
		require.NoError(t, err)
		assert.Equal(t, tc.want, summarize(reply), "%s", reply)
		assert.True(t, reply.AuthenticatedData, "not validated: %s", reply)
	}

	// The dnssec plugin denies the DS record in a referral at the name of the query, so Unbound has to query it at the cut.
	for _, name := range []string{"a.plain", "to-plain", "a.signed", "to-signed"} {
		query := question(name+"."+zone, dns.TypeTXT)
		query.AuthenticatedData = true
		reply, err := in.exchange(unboundIP, query)
		require.NoError(t, err)
		assert.Equal(t, `"child"`, summarize(reply), "%s", reply)
		assert.Equal(t, strings.HasSuffix(name, "signed"), reply.AuthenticatedData, "%s", reply)
	}

	in.west.setReady(false)
	in.awaitAnswer(unboundIP, shop, in.east.ingressIP) // a stale signature would give SERVFAIL
}

func TestZonemaster(t *testing.T) {
	fullLength(t)
	t.Parallel()
	for _, name := range []string{"unsigned", "signed"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			in := newInternet(t)
			in.delegations = "lame NS ns-west\nlame NS ns-east\n"
			if name == "signed" {
				in.sign()
			}
			in.publish(shop)
			in.start(shop)
			require.Empty(t, in.zonemasterErrors(zone))
			require.NotEmpty(t, in.zonemasterErrors("lame.example.com"), "the name servers do not have that zone")
		})
	}
}

// zonemasterErrors runs all of Zonemaster's tests, and logs its warnings. Its exit code is 0 despite errors.
func (in *internet) zonemasterErrors(domain string) []string {
	cmd := in.command(need.Program(in.t, "zonemaster-cli"), "--hints", "hints", "--no-ipv6", "--no-progress", "--json-stream", "--level", "INFO", domain)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	require.NoError(in.t, err, "%s%s", out, &stderr)
	require.NotEmpty(in.t, out, "%s", &stderr)

	var errs []string
	for line := range strings.Lines(string(out)) {
		var message struct{ Level, Tag string }
		require.NoError(in.t, json.Unmarshal([]byte(line), &message), line)
		switch {
		case message.Tag == "NAMESERVER_IP_PRIVATE_NETWORK": // the tests' addresses are those for documentation
		case slices.Contains([]string{"ERROR", "CRITICAL"}, message.Level):
			errs = append(errs, line)
		case message.Level == "WARNING" && domain == zone:
			in.t.Log(strings.TrimSpace(line))
		}
	}
	return errs
}
