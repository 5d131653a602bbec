//go:build linux

package published

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// edge is what stands between the visitors and a cluster's Pod. Port 80 always redirects to HTTPS.
//
// The configurations have placeholders: IPV4 and IPV6 are the public addresses, POD is the Pod's, and PEM is the certificate with its key.
type edge struct {
	// redirect and proxy are directives for the two servers of nginx.
	redirect, proxy string
	// balancer has the sections of an HAProxy at the public ports. It is empty if nginx has these.
	balancer string
}

var (
	redirecting = edge{
		redirect: "listen IPV4:80; listen [IPV6]:80;",
		proxy:    "listen IPV4:443 ssl; listen [IPV6]:443 ssl;",
	}
	proxyProtocol = edge{
		redirect: "listen IPV4:8000 proxy_protocol; listen [IPV6]:8000 proxy_protocol;",
		proxy:    "listen IPV4:8443 ssl proxy_protocol; listen [IPV6]:8443 ssl proxy_protocol;",
		balancer: `listen http
  bind IPV4:80,IPV6:80
  server ingress IPV4:8000 send-proxy
listen https
  bind IPV4:443,IPV6:443
  server ingress IPV4:8443 send-proxy
`,
	}
	// nginx completes the handshake of a client without a certificate, and replies 400.
	certificatesAtIngress = edge{
		redirect: redirecting.redirect,
		proxy:    redirecting.proxy + " ssl_verify_client on; ssl_client_certificate PEM;",
	}
	// HAProxy sends such a client an alert.
	certificatesAtBalancer = edge{
		redirect: redirecting.redirect,
		proxy:    "listen IPV4:8000;",
		balancer: `listen https
  bind IPV4:443,IPV6:443 ssl crt PEM ca-file PEM verify required
  server ingress IPV4:8000
`,
	}
)

// Both run as one process, so that killing it leaves nothing.
const (
	nginxConf = `daemon off;
master_process off;
pid nginx.pid;
error_log stderr crit;
events {}
http {
  access_log off;
  client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
  ssl_protocols TLSv1.2 TLSv1.3;
  ssl_certificate PEM;
  ssl_certificate_key PEM;
  server { %s return 301 https://$host$request_uri; }
  server { %s location / { proxy_pass http://POD:8080; } }
}
`
	haproxyConf = `global
  nbthread 1
  maxconn 500
defaults
  mode tcp
  timeout connect 5s
  timeout client 30s
  timeout server 30s
`
)

const certificateFile = "web.pem"

// issueCertificate writes one certificate for all hosts, which is also its own CA and that of clients. It returns what visitors need.
func (in *internet) issueCertificate() *tls.Config {
	t, key := in.t, newKey(in.t)
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: zone}, DNSNames: []string{"*." + zone}, IsCA: true, BasicConstraintsValid: true,
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(0, 3, 0),
	}
	certDER, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	require.NoError(t, err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)

	certPEM := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER})
	in.write(certificateFile, "%s%s", certPEM, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}))
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(certPEM)
	return &tls.Config{
		RootCAs: roots, Certificates: []tls.Certificate{{Certificate: [][]byte{certDER}, PrivateKey: key}},
		CurvePreferences: []tls.CurveID{tls.X25519}, // the cheapest
	}
}

// startEdge replaces the cluster's plain ingress, and makes Isthmus trust the certificate.
func (s *site) startEdge(e edge) {
	s.ingress.Close()
	certificate := filepath.Join(s.in.dir, certificateFile)
	s.env = append(s.env, "SSL_CERT_FILE="+certificate)
	fill := strings.NewReplacer("IPV4", s.ingressIP, "IPV6", s.ingressIPv6, "POD", s.podIP, "PEM", certificate).Replace

	conf := s.write("nginx.conf", "%s", fill(fmt.Sprintf(nginxConf, e.redirect, e.proxy)))
	s.nginx = s.program("nginx-"+s.name, need.Program(s.t, "nginx"), "-e", "stderr", "-p", s.dir, "-c", conf)
	s.nginx.Start()
	if e.balancer != "" {
		conf := s.write("haproxy.conf", "%s", fill(haproxyConf+e.balancer))
		s.balancer = s.program("haproxy-"+s.name, need.Program(s.t, "haproxy"), "-db", "-f", conf)
		s.balancer.Start()
	}

	require.EventuallyWithT(s.t, func(c *assert.CollectT) {
		for _, port := range []string{"80", "443"} {
			conn, err := s.in.dial(s.t.Context(), "tcp", net.JoinHostPort(s.ingressIPv6, port))
			require.NoError(c, err)
			conn.Close()
		}
	}, patience, pollInterval, "the ingress of %s", s.name)
}

// shortcutRules send a cluster's own connections past its load balancer, straight to nginx, as kube-proxy does.
const shortcutRules = `table inet kube-proxy {
  chain output {
    type nat hook output priority -100;
    ip daddr %[1]s tcp dport 80 dnat ip to %[1]s:8000
    ip daddr %[1]s tcp dport 443 dnat ip to %[1]s:8443
    ip6 daddr %[2]s tcp dport 80 dnat ip6 to [%[2]s]:8000
    ip6 daddr %[2]s tcp dport 443 dnat ip6 to [%[2]s]:8443
  }
}
`

// addShortcuts leaves no cluster a way to check its own ingress, because nginx rejects connections without the PROXY header.
func (w *web) addShortcuts() {
	for _, s := range []*site{w.west, w.east} {
		s.shell("%s -f %s", need.Program(w.t, "nft"), s.write("shortcut.nft", shortcutRules, s.ingressIP, s.ingressIPv6))
		for q, page := range w.fetchAll(s.host, s) {
			require.Regexp(w.t, "EOF|reset", page, "%s from inside %s", q, s.name)
		}
	}
}

// assertHealthyReports checks that neither cluster reports an outage of a host.
func (w *web) assertHealthyReports() {
	w.t.Helper()
	for _, s := range []*site{w.west, w.east} {
		s.assertNotReported("HostUnavailable", "HostFailedOver", "HostStandbyDown")
	}
}

// The set-up is that of https://github.com/cert-manager/cert-manager/issues/466.
func TestClusterCannotReachItsOwnBalancer(t *testing.T) {
	fullLength(t)
	t.Parallel()
	t.Run("the application dies, and then the cluster", func(t *testing.T) {
		t.Parallel()
		w := newWeb(t, proxyProtocol)
		w.start()
		w.addShortcuts()
		w.assertStay(w.west, detectionTime+2*w.cacheTime())
		w.assertHealthyReports()

		w.assertFailover("the application dies", w.west.stopPod, w.west, w.east)
		w.assertPages(w.host, w.west, badGateway)

		// East loses the only observer that has found it healthy.
		w.west.die()
		w.assertStay(w.east, detectionTime+gossipTimeout)
		w.east.assertNotReported("HostUnavailable")
	})

	t.Run("no local check has ever passed, and the cluster dies", func(t *testing.T) {
		t.Parallel()
		w := newWeb(t, proxyProtocol)
		w.addShortcuts()
		w.start()
		w.assertHealthyReports()

		w.assertFailover("the cluster dies", w.west.die, w.west, w.east)
		w.assertStay(w.east, gossipTimeout)
		w.east.assertNotReported("HostUnavailable")
	})
}

func TestIngressDemandsClientCertificates(t *testing.T) {
	fullLength(t)
	t.Parallel()
	for name, tc := range map[string]struct {
		edge    edge
		refusal string
		stop    func(*site)
	}{
		"nginx":   {certificatesAtIngress, "400 Bad Request", func(s *site) { s.nginx.Kill() }},
		"HAProxy": {certificatesAtBalancer, "certificate required|reset|broken pipe", func(s *site) { s.balancer.Kill() }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWeb(t, tc.edge)
			anonymous := web{tls: &tls.Config{RootCAs: w.tls.RootCAs}}
			w.start()
			require.Regexp(t, tc.refusal, anonymous.fetch(w.host, shop, w.west.ingressIP))
			w.assertHealthyReports()

			w.assertFailover(name+" stops", func() { tc.stop(w.west) }, w.west, w.east)
		})
	}
}
