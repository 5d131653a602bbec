package relay

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"strings"
	"syscall"

	"golang.org/x/net/http/httpproxy"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/dial"
)

// maxProxyResponse bounds the header of a proxy's response.
const maxProxyResponse = 16 << 10

// Proxy is the HTTP proxy of a private cluster. Without a URL, HTTPS_PROXY and NO_PROXY decide.
type Proxy struct {
	URL string `yaml:"url"`
	// PasswordFile has the password of the URL's user. It is read for each connection, so that it can be rotated.
	PasswordFile string `yaml:"passwordFile"`
}

// ParseProxyURL reads http://[USER[:PASSWORD]@]HOST[:PORT], or the same with https. Its errors never repeat the text.
func ParseProxyURL(text string) (*url.URL, error) {
	u, err := url.Parse(text)
	// An unencoded /, ? or # ends the authority early, so that the start of a password would pass for the host or port.
	// A user name has no colon (RFC 7617 section 2): what follows an encoded one is a password.
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" ||
		strings.Trim(u.Path, "/")+u.RawQuery+u.Fragment != "" || strings.Contains(u.User.Username(), ":") {
		return nil, errors.New(`want an HTTP proxy, such as http://HOST:PORT or http://USER@HOST:PORT; percent-encode special characters before the @, such as \ (%5C), # (%23), / (%2F) and % (%25)`)
	}
	return u, nil
}

// Validate checks the URL. It must have no password, because configuration files and command lines are not secret.
func (p Proxy) Validate() error {
	if p.URL == "" {
		return nil
	}
	u, err := ParseProxyURL(p.URL)
	if err != nil {
		return err
	}
	switch _, hasPassword := u.User.Password(); {
	case hasPassword:
		return errors.New("has a password: move it to the password file")
	case u.User == nil && p.PasswordFile != "":
		return errors.New("has no user for the password: write http://USER@" + u.Host)
	}
	return nil
}

// urlFor returns the proxy for an address, or nil.
func (p Proxy) urlFor(address string) (*url.URL, error) {
	if p.URL != "" {
		return ParseProxyURL(p.URL)
	}
	// httpproxy ignores a URL that it cannot parse, so it gets a placeholder and only evaluates NO_PROXY.
	env := httpproxy.FromEnvironment()
	text := env.HTTPSProxy
	env.HTTPSProxy = "proxy.invalid"
	if u, err := env.ProxyFunc()(&url.URL{Scheme: "https", Host: address}); u == nil || text == "" {
		return nil, err
	}
	if !strings.Contains(text, "://") {
		text = "http://" + text
	}
	u, err := ParseProxyURL(text)
	if err != nil {
		return nil, fmt.Errorf("HTTPS_PROXY: %w", err)
	}
	return u, nil
}

// addUnusedProxyHint extends the error of a direct connection if the environment has a proxy, but not in HTTPS_PROXY.
func addUnusedProxyHint(err error) error {
	if err == nil || httpproxy.FromEnvironment().HTTPSProxy != "" {
		return err
	}
	for _, name := range []string{"HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy"} {
		if os.Getenv(name) != "" {
			return fmt.Errorf("%w; %s is not used: set HTTPS_PROXY to connect through a proxy", err, name)
		}
	}
	return err
}

// Dial connects to host:port, through the proxy if there is one for it.
func (p Proxy) Dial(ctx context.Context, address string) (net.Conn, error) {
	u, err := p.urlFor(address)
	if err != nil {
		return nil, err
	}
	if u == nil {
		conn, err := Direct(ctx, address)
		return conn, addUnusedProxyHint(err)
	}
	at := net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), map[string]string{"http": "80", "https": "443"}[u.Scheme]))
	conn, err := dial.Link(ctx, "tcp", at)
	if err != nil {
		return nil, fmt.Errorf("proxy %s is unreachable: %w", at, withoutAddresses(err))
	}
	if u.Scheme == "https" {
		conn = tls.Client(conn, &tls.Config{ServerName: u.Hostname(), MinVersion: tls.VersionTLS12})
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	err = p.connect(conn, u.User, address)
	if !stop() {
		err = fmt.Errorf("does not answer, or cannot reach %s", address)
	}
	if err != nil {
		_ = conn.Close()
		return nil, fmt.Errorf("proxy %s %w", at, err)
	}
	return conn, nil
}

// connect sends the request CONNECT (RFC 9110 section 9.3.6). Its errors continue a sentence about the proxy.
func (p Proxy) connect(conn net.Conn, user *url.Userinfo, address string) error {
	request := &http.Request{Method: http.MethodConnect, URL: &url.URL{Opaque: address}, Host: address, Header: http.Header{"User-Agent": {"isthmus"}}}
	password, hasPassword := user.Password()
	if p.PasswordFile != "" {
		text, err := os.ReadFile(p.PasswordFile)
		if err != nil {
			return fmt.Errorf("needs its password: %w", err)
		}
		password, hasPassword = strings.TrimRight(string(text), "\r\n"), true
	}
	if user != nil {
		request.Header.Set("Proxy-Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(user.Username()+":"+password)))
	}
	err := request.Write(conn)
	var response *http.Response
	if err == nil { // the server says nothing before our ClientHello, so the buffer takes only the response
		response, err = http.ReadResponse(bufio.NewReader(io.LimitReader(conn, maxProxyResponse)), request) //nolint:bodyclose // the body is the connection
	}
	switch {
	case err != nil:
		return fmt.Errorf("gives no HTTP response: %.200s", withoutAddresses(err).Error())
	case response.StatusCode/100 == 2:
		return nil
	case response.StatusCode == http.StatusProxyAuthRequired && user != nil && hasPassword:
		return fmt.Errorf("rejects the password of %s (407): correct it. Only Basic authentication is supported", user.Username())
	case response.StatusCode == http.StatusProxyAuthRequired:
		return errors.New("wants a password (407): put the user in the proxy's URL, and set its password")
	case response.StatusCode < http.StatusInternalServerError:
		return fmt.Errorf("refuses CONNECT to %s (%d): allow it there, or give the relay port 443", address, response.StatusCode)
	}
	return fmt.Errorf("cannot reach %s (%d)", address, response.StatusCode)
}

// Direct connects to host:port without a proxy. Remote clusters choose host names, so one must not point to this machine or to a
// metadata service. Callers check addresses.
func Direct(ctx context.Context, address string) (net.Conn, error) {
	_, notIP := netip.ParseAddrPort(address)
	d := net.Dialer{Control: func(network, resolved string, c syscall.RawConn) error {
		if at, _ := netip.ParseAddrPort(resolved); notIP != nil && !discovery.Fit(at.Addr()) {
			return fmt.Errorf("the name resolves to %s, which is not a remote address", at.Addr())
		}
		return dial.ClampSegments(network, resolved, c)
	}}
	conn, err := d.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", address, withoutAddresses(err))
	}
	return conn, nil
}

// withoutAddresses removes the ports of one connection from an error, so that a repetition has the same text.
func withoutAddresses(err error) error {
	var op *net.OpError
	if errors.As(err, &op) {
		return op.Err
	}
	return err
}
