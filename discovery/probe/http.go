package probe

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"

	"github.com/isthmus-dns/isthmus/internal/model/finding"
)

// maxHeader limits what an HTTP server may send in one check. The body is not read, and crypto/tls has limits of its own.
const maxHeader = 64 << 10

// checkHTTP sends a GET request and checks the status. It follows no redirect, uses no proxy and reads no body.
func checkHTTP(ctx context.Context, conn net.Conn, t Target, r *result) (string, finding.Code) {
	u, err := url.ParseRequestURI(cmp.Or(t.Path, "/"))
	if err != nil {
		return "http: invalid path", ""
	}
	u.Host = netip.AddrPortFrom(t.Addr, t.Port).String()
	request := &http.Request{URL: u, Host: cmp.Or(t.ServerName, t.Host), Close: true, Header: http.Header{"User-Agent": {"isthmus-probe"}}}

	var client *tlsClient
	if t.Secure {
		client = newTLSClient(conn, t)
		defer client.Close() //nolint:errcheck // the result is known by then
		conn = client
	}

	response, err := fetchHeader(conn, request) //nolint:bodyclose // closing would read the body
	mayNeedCertificate := t.Secure && t.ServerName != "" && client.isCertificateRequested
	if err != nil {
		if mayNeedCertificate && ctx.Err() == nil {
			r.visit.needsCertificate, r.visit.isInDoubt = client.isRefusal(err)
		}
		if !r.visit.needsCertificate {
			return describeFailure(ctx, "http", err)
		}
		r.chain = client.provenChain()
		return "", ""
	}

	if t.Secure {
		r.chain = client.provenChain()
	}
	status := response.StatusCode
	r.responds = true
	r.visit.status = status
	r.visit.isSentToHTTPS = !t.Secure && redirectsToHTTPS(response, t.ServerName)
	r.visit.needsCertificate = mayNeedCertificate && refusesAnonymous(status)
	if !r.visit.needsCertificate && !t.passes(status) {
		return fmt.Sprintf("http: status %d", status), ""
	}
	return "", ""
}

func (t Target) passes(status int) bool {
	firstFailure := http.StatusBadRequest
	if t.AnyStatus {
		firstFailure = http.StatusInternalServerError
	}
	return status >= http.StatusOK && status < firstFailure
}

// refusesAnonymous reports whether an ingress may answer a missing client certificate with a status. nginx completes the handshake,
// and then replies 400, or its own code 496. A rule that requires the certificate for some paths gives 403.
func refusesAnonymous(status int) bool {
	const nginxNoCertificate = 496
	return status == http.StatusBadRequest || status == http.StatusForbidden || status == nginxNoCertificate
}

// redirectsToHTTPS reports whether a response sends a browser to port 443 of a host.
func redirectsToHTTPS(response *http.Response, host string) bool {
	switch response.StatusCode {
	case http.StatusMovedPermanently, http.StatusFound, http.StatusSeeOther, http.StatusTemporaryRedirect, http.StatusPermanentRedirect:
	default:
		return false
	}

	to, err := url.Parse(response.Header.Get("Location"))
	if err != nil || to.Scheme != "https" {
		return false
	}
	return strings.EqualFold(strings.TrimSuffix(to.Hostname(), "."), host) && cmp.Or(to.Port(), "443") == "443"
}

// fetchHeader returns the final response to a request, without its body. An http.Transport would add three goroutines and 8 KiB of
// buffers to each check, and a name server can have a thousand under way.
func fetchHeader(conn net.Conn, request *http.Request) (*http.Response, error) {
	const usualHeader = 512
	var text bytes.Buffer
	if err := request.Write(&text); err != nil {
		return nil, err
	}
	if _, err := text.WriteTo(conn); err != nil {
		return nil, err
	}
	limited := &io.LimitedReader{R: conn, N: maxHeader}
	reader := bufio.NewReaderSize(limited, usualHeader)
	for {
		response, err := http.ReadResponse(reader, request)
		switch {
		case err != nil && limited.N == 0:
			return nil, errors.New("header too long")
		case err != nil:
			return nil, err
		case response.StatusCode/100 != 1 || response.StatusCode == http.StatusSwitchingProtocols:
			return response, nil
		}
	}
}
