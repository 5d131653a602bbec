package kubetest

import "sync"

// Share lets the tests of a package use API servers in turn, because starting one takes five seconds of processor time.
// A server is reset when its test ends. It is discarded instead if it is stopped, was restored, or has its own flags,
// admission rules or very many objects. Call Share from TestMain:
//
//	defer kubetest.Share()()
func Share() (stop func()) { return shared.enable() }

var shared pool

// pool holds the servers that no test uses.
type pool struct {
	mu      sync.Mutex
	enabled bool
	idle    []*server
}

func (p *pool) enable() (stop func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.enabled = true
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		for _, s := range p.idle {
			s.stop()
		}
		p.idle, p.enabled = nil, false
	}
}

func (p *pool) isEnabled() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.enabled
}

// acquire returns an idle server, or starts one.
func (p *pool) acquire(binary string, flags []string) (*server, error) {
	if len(flags) > 0 || !p.isEnabled() {
		return startServer(binary, flags)
	}
	if s := p.takeIdle(); s != nil {
		return s, nil
	}
	s, err := startServer(binary, nil)
	if err != nil {
		return nil, err
	}
	s.initial, err = s.takeSnapshot()
	if err != nil {
		s.stop()
		return nil, err
	}
	return s, nil
}

// takeIdle returns the server that has been idle the longest, or nil.
func (p *pool) takeIdle() *server {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.idle) == 0 {
		return nil
	}
	s := p.idle[0]
	p.idle = p.idle[1:]
	return s
}

// release keeps a server for the next test, or stops it.
func (p *pool) release(s *server) error {
	isReset, err := s.reset()
	if !isReset {
		s.stop()
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.idle = append(p.idle, s)
	return nil
}
