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

	"github.com/isthmus-dns/isthmus/internal/model/finding"
)

// maxHeader limits what an HTTP server may send in one check. The body is not read, and crypto/tls has limits of its own.
const maxHeader = 64 << 10

// checkHTTP sends a GET request and checks the status. It follows no redirect, uses no proxy and reads no body.
// It returns the problem, or "", and its cause. It also records in r the status, the certificates and any redirect
// to HTTPS, by which a published host (a target with a ServerName) is judged: see visit.go.
func checkHTTP(ctx context.Context, conn net.Conn, t Target, r *result) (string, finding.Code) {
	u, err := url.ParseRequestURI(cmp.Or(t.Path, "/"))
	if err != nil {
		return "http: invalid path", ""
	}
	u.Host = netip.AddrPortFrom(t.Addr, t.Port).String()
	request := &http.Request{
		URL:    u,
		Host:   cmp.Or(t.ServerName, t.Host),
		Close:  true,
		Header: http.Header{"User-Agent": {"isthmus-probe"}},
	}

	var client *tlsClient
	if t.Secure {
		client = newTLSClient(conn, t)
		defer client.Close() //nolint:errcheck // the result is known by then
		conn = client
	}

	response, err := fetchHeader(conn, request) //nolint:bodyclose // closing would read the body

	// A published host that demands a client certificate passes, because the prober has none to offer.
	mayNeedCertificate := t.Secure && t.ServerName != "" && client.isCertificateRequested
	if err != nil {
		if mayNeedCertificate && ctx.Err() == nil {
			// If it is unclear whether the missing certificate caused the error, completeVisit retries with TLS 1.2.
			r.visit.needsCertificate, r.visit.needsTLS12Retry = client.isRefusal(err)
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
	if !r.visit.needsCertificate && !t.acceptsStatus(status) {
		return fmt.Sprintf("http: status %d", status), ""
	}
	return "", ""
}

func (t Target) acceptsStatus(status int) bool {
	firstFailure := http.StatusBadRequest
	if t.AnyStatus {
		firstFailure = http.StatusInternalServerError
	}
	return status >= http.StatusOK && status < firstFailure
}

// fetchHeader returns the final response to a request, without its body. An http.Transport would add three goroutines and 8 KiB of
// buffers to each check, and a name server can have a thousand under way.
func fetchHeader(conn net.Conn, request *http.Request) (*http.Response, error) {
	var text bytes.Buffer
	if err := request.Write(&text); err != nil {
		return nil, err
	}
	if _, err := text.WriteTo(conn); err != nil {
		return nil, err
	}

	const usualHeader = 512 // bytes
	limited := &io.LimitedReader{R: conn, N: maxHeader}
	reader := bufio.NewReaderSize(limited, usualHeader)
	for {
		response, err := http.ReadResponse(reader, request)
		switch {
		case err != nil && limited.N == 0:
			return nil, errors.New("header too long")
		case err != nil:
			return nil, err
		}

		isInterim := response.StatusCode/100 == 1 && response.StatusCode != http.StatusSwitchingProtocols
		if !isInterim {
			return response, nil
		}
	}
}
