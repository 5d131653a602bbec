package relay

import (
	"cmp"
	"context"
	"net/http"
	"net/url"
	"sync"
	"time"
)

const (
	// firstLoginRetry is the time until a rejected password is tried again. It doubles up to lastLoginRetry, because directories lock
	// an account after a few failures.
	firstLoginRetry, lastLoginRetry = 15 * time.Second, 5 * time.Minute
	// maxAllowed bounds the addresses that are remembered for a proxy. Remote clusters choose them.
	maxAllowed = 64
)

// logins has a *login for each user and proxy. It belongs to the process, so that a watcher and a tunnel in it share one backoff.
var logins sync.Map

// login is what the connections through a proxy have learnt about it.
type login struct {
	mu        sync.Mutex
	leader    context.Context // ends when the connection that others wait for has its response
	rejected  rejection
	allowed   map[string]bool   // addresses for which CONNECT has worked
	byAddress map[string]*login // see loginFor
}

// rejection is the last response 407. It does not apply to other credentials.
type rejection struct {
	err         error // nil: none
	credentials string
	delay       time.Duration
	until       time.Time
}

func (r rejection) appliesTo(credentials string) bool {
	return r.err != nil && r.credentials == credentials
}

func newLogin() *login { return &login{allowed: map[string]bool{}, byAddress: map[string]*login{}} }

// loginFor returns the login for an address. Without a user, no account can be locked, and a proxy may exempt some addresses from
// authentication. So then each has its own.
func loginFor(proxy *url.URL, address string) *login {
	stored, _ := logins.LoadOrStore([2]string{proxy.User.Username(), proxy.Host}, newLogin())
	l := stored.(*login)
	l.mu.Lock()
	defer l.mu.Unlock()
	if proxy.User == nil && l.byAddress[address] == nil && len(l.byAddress) < maxAllowed {
		l.byAddress[address] = newLogin()
	}
	return cmp.Or(l.byAddress[address], l)
}

// backingOff returns the proxy's last error while the credentials must not be tried.
func (l *login) backingOff(credentials string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.rejected.appliesTo(credentials) && time.Now().Before(l.rejected.until) {
		return l.rejected.err
	}
	return nil
}

// try calls connect, unless the credentials are rejected. Of concurrent calls one goes first, and the others wait for its result, but
// no longer than a rejection takes: the proxy may be waiting for an unreachable relay.
func (l *login) try(ctx context.Context, credentials string, wait time.Duration, connect func() (status int, _ error)) error {
	l.mu.Lock()
	leader, retrying := l.leader, l.rejected.appliesTo(credentials) && !time.Now().Before(l.rejected.until)
	if retrying {
		l.rejected.until = time.Now().Add(l.rejected.delay)
	}
	leading := leader == nil || leader.Err() != nil
	if leading {
		var done context.CancelFunc
		l.leader, done = context.WithTimeout(context.Background(), wait)
		defer done()
	}
	l.mu.Unlock()
	if !leading {
		select {
		case <-leader.Done():
		case <-ctx.Done():
		}
	}
	if err := l.backingOff(credentials); err != nil && !retrying {
		return err
	}
	status, err := connect()
	l.record(credentials, status, err, retrying)
	return err
}

func (l *login) record(credentials string, status int, err error, retried bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch known := l.rejected.appliesTo(credentials); {
	case status == http.StatusProxyAuthRequired && (!known || retried):
		delay := firstLoginRetry
		if known {
			delay = min(2*l.rejected.delay, lastLoginRetry)
		}
		l.rejected = rejection{err, credentials, delay, time.Now().Add(delay)}
	case status/100 == 2, status/100 == 5 && known: // other refusals may precede authentication
		l.rejected = rejection{}
	}
}

// wasAllowed reports whether CONNECT to an address has worked before, and remembers if it does now.
func (l *login) wasAllowed(address string, now bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	before := l.allowed[address]
	if now && len(l.allowed) < maxAllowed {
		l.allowed[address] = true
	}
	return before
}
