//go:build linux

package published

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/acme"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// txtRecord is the one that an ACME client writes with a dynamic update, as it would with a DNS provider's API.
type txtRecord struct{ server, zone, name string }

func TestCertificateByDNS01(t *testing.T) {
	t.Parallel()
	const (
		docs, blog = "docs." + zone, "blog." + zone
		childIP    = "203.0.113.4"
	)
	aliased := txtRecord{parentIP, "example.com.", "shop.acme.example.com."}
	delegated := txtRecord{childIP, "_acme-challenge." + docs + ".", "_acme-challenge." + docs + "."}

	in := newInternet(t)
	in.records = "_acme-challenge.shop CNAME " + aliased.name + "\n_acme-challenge.docs NS acme\nacme A " + childIP
	in.serveZone(childIP, delegated.zone, childZone("acme."+zone), "")
	in.publish(shop, docs, blog)
	in.start(shop, docs, blog)
	client := in.startPebble()

	in.requireCertificate(client, shop, aliased)
	in.requireCertificate(client, docs, delegated)

	_, err := in.authorize(client, blog, aliased)
	require.ErrorContains(t, err, "TXT", "Pebble really looks the challenge up")
}

func (in *internet) requireCertificate(client *acme.Client, name string, at txtRecord) {
	t := in.t
	order, err := in.authorize(client, name, at)
	require.NoError(t, err, name)

	request, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{DNSNames: []string{name}}, newKey(t))
	require.NoError(t, err)
	// Pebble's response lacks the Location header from which the client would learn where to wait.
	_, _, finalizeErr := client.CreateOrderCert(t.Context(), order.FinalizeURL, request, false)
	order, err = client.WaitOrder(t.Context(), order.URI)
	require.NoError(t, err)
	require.Equal(t, acme.StatusValid, order.Status, "finalizing: %v", finalizeErr)
	chain, err := client.FetchCert(t.Context(), order.CertURL, false)
	require.NoError(t, err)
	certificate, err := x509.ParseCertificate(chain[0])
	require.NoError(t, err)
	require.NoError(t, certificate.VerifyHostname(name))
}

// authorize orders a certificate, writes the DNS-01 response, and waits for the CA's verdict.
func (in *internet) authorize(client *acme.Client, name string, at txtRecord) (*acme.Order, error) {
	t, ctx := in.t, in.t.Context()
	order, err := client.AuthorizeOrder(ctx, acme.DomainIDs(name))
	require.NoError(t, err)
	authorization, err := client.GetAuthorization(ctx, order.AuthzURLs[0])
	require.NoError(t, err)
	for _, challenge := range authorization.Challenges {
		if challenge.Type != "dns-01" {
			continue
		}
		response, err := client.DNS01ChallengeRecord(challenge.Token)
		require.NoError(t, err)
		update := new(dns.Msg).SetUpdate(at.zone)
		update.Insert([]dns.RR{&dns.TXT{Hdr: dns.RR_Header{Name: at.name, Rrtype: dns.TypeTXT, Ttl: 1}, Txt: []string{response}}})
		reply, err := in.exchange(at.server, update)
		require.NoError(t, err)
		require.Equal(t, dns.RcodeSuccess, reply.Rcode)
		_, err = client.Accept(ctx, challenge)
		require.NoError(t, err)
	}
	_, err = client.WaitAuthorization(ctx, order.AuthzURLs[0])
	return order, err
}

const pebbleJSON = `{"pebble": {"listenAddress": "127.0.0.1:14000", "certificate": %q, "privateKey": %q}}`

// startPebble runs Let's Encrypt's test CA, which resolves through Unbound. It returns a client with an account.
func (in *internet) startPebble() *acme.Client {
	t, key := in.t, newKey(in.t)
	template := &x509.Certificate{IPAddresses: []net.IP{{127, 0, 0, 1}}, NotAfter: time.Now().Add(time.Hour)}
	certDER, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	require.NoError(t, err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)
	certPEM := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER})
	keyPEM := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})
	config := in.write("pebble.json", pebbleJSON, in.write("pebble.crt", "%s", certPEM), in.write("pebble.key", "%s", keyPEM))

	pebble := in.program("pebble", need.Program(t, "pebble"), "-config", config, "-dnsserver", unboundIP+":53")
	pebble.Env = append(pebble.Env, "PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0") // no random delays and errors
	pebble.Start()

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(certPEM)
	transport := &http.Transport{DialContext: in.dial, TLSClientConfig: &tls.Config{RootCAs: roots}}
	client := &acme.Client{Key: newKey(t), DirectoryURL: "https://127.0.0.1:14000/dir", HTTPClient: &http.Client{Transport: transport}}
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		_, err := client.Discover(t.Context())
		require.NoError(c, err)
	}, patience, pollInterval)
	_, err = client.Register(t.Context(), &acme.Account{}, acme.AcceptTOS)
	require.NoError(t, err)
	return client
}

func newKey(t *testing.T) *ecdsa.PrivateKey {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	return key
}
