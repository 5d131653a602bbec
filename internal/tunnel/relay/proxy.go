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
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/net/http/httpproxy"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/pkg/dial"
)

const (
	// maxProxyResponse bounds the header of a proxy's response.
	maxProxyResponse = 16 << 10
	// dialTimeout bounds name resolution and the TCP handshake. It allows a lost query, and then two round trips of 2 s.
	dialTimeout = 12 * time.Second
	// proxyTimeout bounds the response to CONNECT, for which the proxy authenticates, resolves and connects.
	proxyTimeout = 15 * time.Second
)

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
	if port, err := strconv.ParseUint(u.Port(), 10, 16); u.Port() != "" && (err != nil || port == 0) {
		return nil, errors.New("want a port from 1 to 65535")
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

// Dial connects to host:port, through the proxy if there is one for it. After the proxy has rejected a password, all calls in the
// process repeat that error for a time, or until the password changes.
func (p Proxy) Dial(ctx context.Context, address string) (net.Conn, error) {
	return p.dial(ctx, address, dial.Link)
}

func (p Proxy) dial(ctx context.Context, address string, dialProxy func(ctx context.Context, network, address string) (net.Conn, error)) (net.Conn, error) {
	u, err := p.urlFor(address)
	if err != nil {
		return nil, err
	}
	if u == nil {
		conn, err := Direct(ctx, address)
		return conn, addUnusedProxyHint(err)
	}
	at := net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), map[string]string{"http": "80", "https": "443"}[u.Scheme]))
	login := loginFor(u, address)
	user, err := p.withPassword(u.User)
	if err = cmp.Or(err, login.backingOff(user.String())); err != nil {
		return nil, fmt.Errorf("proxy %s %w", at, err)
	}
	began := time.Now()
	dialing, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := dialProxy(dialing, "tcp", at)
	if err != nil {
		return nil, fmt.Errorf("proxy %s is unreachable: %w", at, withoutAddresses(err))
	}
	if u.Scheme == "https" {
		conn = tls.Client(conn, &tls.Config{ServerName: u.Hostname(), MinVersion: tls.VersionTLS12})
	}
	err = login.try(ctx, user.String(), time.Second+2*time.Since(began), func() (int, error) {
		ctx, cancel := context.WithTimeout(ctx, proxyTimeout)
		defer cancel()
		stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
		response, err := connect(conn, user, address)
		switch {
		case !stop():
			return 0, fmt.Errorf("does not answer, or cannot reach %s", address)
		case err != nil:
			return 0, fmt.Errorf("gives no HTTP response: %.200s", withoutAddresses(err).Error())
		}
		return response.status, response.explain(user, address, login.wasAllowed(address, response.status/100 == 2))
	})
	if err != nil {
		_ = conn.Close()
		return nil, fmt.Errorf("proxy %s %w", at, err)
	}
	return conn, nil
}

// Rejected reports whether the proxy for an address has rejected the last login of this process. Open connections outlast that.
func (p Proxy) Rejected(address string) bool {
	u, _ := p.urlFor(address)
	if u == nil {
		return false
	}
	l := loginFor(u, address)
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.rejected.err != nil
}

// withPassword adds the current password from the file, if there is one.
func (p Proxy) withPassword(user *url.Userinfo) (*url.Userinfo, error) {
	if p.PasswordFile == "" || user == nil {
		return user, nil
	}
	password, err := p.Password()
	if err != nil {
		return nil, fmt.Errorf("needs its password: %w", err)
	}
	return url.UserPassword(user.Username(), password), nil
}

// Password reads the password file. After a byte order mark, as Windows writes it, that may be UTF-16.
func (p Proxy) Password() (string, error) {
	text, err := os.ReadFile(p.PasswordFile)
	if err == nil {
		text, _, err = transform.Bytes(unicode.BOMOverride(transform.Nop), text)
	}
	if err != nil {
		return "", err
	}
	password := strings.TrimRight(string(text), "\r\n")
	if strings.ContainsAny(password, "\x00\r\n") { // RFC 7617 section 2
		return "", fmt.Errorf("%s is not one line of UTF-8", p.PasswordFile)
	}
	return password, nil
}

// proxyResponse is the final response to CONNECT.
type proxyResponse struct {
	status  int
	schemes []string // of authentication
}

var (
	statusLine = regexp.MustCompile(`^HTTP/\d\.\d +([1-9]\d\d)\b`)
	// quotedString and challenge find the schemes in Proxy-Authenticate (RFC 9110 section 11.6.1). A parameter is followed by "=".
	quotedString = regexp.MustCompile(`"(\\.|[^"\\])*"`)
	challenge    = regexp.MustCompile(`^\s*([\w-]{1,20})(\s*$|\s+[^=\s])`)
)

// maxSchemes bounds the schemes in an error.
const maxSchemes = 4

// connect sends the request CONNECT. It does not use http.ReadResponse, which checks the body's headers: a client must ignore them
// (RFC 9110 section 9.3.6).
func connect(conn net.Conn, user *url.Userinfo, address string) (r proxyResponse, _ error) {
	request := &http.Request{Method: http.MethodConnect, URL: &url.URL{Opaque: address}, Host: address, Header: http.Header{"User-Agent": {"isthmus"}}}
	if password, _ := user.Password(); user != nil {
		request.Header.Set("Proxy-Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(user.Username()+":"+password)))
	}
	if err := request.Write(conn); err != nil {
		return r, err
	}
	// The server says nothing before our ClientHello, so the buffer takes only the response.
	lines := bufio.NewScanner(io.LimitReader(conn, maxProxyResponse))
	for lines.Scan() {
		switch name, value, _ := strings.Cut(lines.Text(), ":"); {
		case r.status == 0:
			match := statusLine.FindStringSubmatch(lines.Text())
			if match == nil {
				return r, fmt.Errorf("it begins with %.20q", lines.Text())
			}
			r.status, _ = strconv.Atoi(match[1])
		case lines.Text() == "" && r.status >= http.StatusOK:
			return r, nil
		case lines.Text() == "":
			r = proxyResponse{}
		case strings.EqualFold(name, "Proxy-Authenticate"):
			for part := range strings.SplitSeq(quotedString.ReplaceAllString(value, `""`), ",") {
				if match := challenge.FindStringSubmatch(part); match != nil {
					r.schemes = append(r.schemes, match[1])
				}
			}
		}
	}
	return r, cmp.Or(lines.Err(), io.ErrUnexpectedEOF)
}

// explain returns nil for a success. Its errors continue a sentence about the proxy.
func (r proxyResponse) explain(user *url.Userinfo, address string, allowedBefore bool) error {
	_, hasPassword := user.Password()
	lacksBasic := len(r.schemes) > 0 && !slices.ContainsFunc(r.schemes, func(s string) bool { return strings.EqualFold(s, "Basic") })
	switch {
	case r.status/100 == 2:
		return nil
	case r.status == http.StatusProxyAuthRequired && lacksBasic:
		return fmt.Errorf("offers only %s authentication (407): enable Basic there, or exempt this client", strings.Join(r.schemes[:min(len(r.schemes), maxSchemes)], ", "))
	case r.status == http.StatusProxyAuthRequired && hasPassword:
		return fmt.Errorf("rejects the password of %s (407): correct it", user.Username())
	case r.status == http.StatusProxyAuthRequired:
		return errors.New("wants a password (407): put the user in the proxy's URL, and set its password")
	case r.status == http.StatusTooManyRequests, r.status == http.StatusForbidden && allowedBefore:
		return fmt.Errorf("refuses further connections to %s (%d): check its connection limit, and whether its rules have changed", address, r.status)
	case r.status == http.StatusServiceUnavailable && allowedBefore:
		return fmt.Errorf("cannot reach %s any more (503): check the relay, and the proxy's connection limit", address)
	case r.status < http.StatusInternalServerError:
		return fmt.Errorf("refuses CONNECT to %s (%d): allow it there, or give the relay port 443", address, r.status)
	}
	return fmt.Errorf("cannot reach %s (%d)", address, r.status)
}

// Direct connects to host:port without a proxy. Remote clusters choose host names, so one must not point to this machine or to a
// metadata service. Callers check addresses.
func Direct(ctx context.Context, address string) (net.Conn, error) {
	_, notIP := netip.ParseAddrPort(address)
	d := net.Dialer{Timeout: dialTimeout, Control: func(network, resolved string, c syscall.RawConn) error {
		if at, _ := netip.ParseAddrPort(resolved); notIP != nil && !discovery.Fit(at.Addr()) {
			return fmt.Errorf("the name resolves to %s, which is not a remote address", at.Addr())
		}
		return dial.ClampSegments(network, resolved, c)
	}}
	conn, err := dial.Host(ctx, &d, "tcp", address)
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
