package status

import (
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/finding"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/routing/answer"
)

// TestStatusSeverity: only what needs action now is a problem and fails `isthmus status`; the rest are notes.
func TestStatusSeverity(t *testing.T) {
	long, short := time.Now().Add(-time.Hour), time.Now().Add(-time.Minute)
	refused := errors.New("refused")
	pending := errors.New("the Service isthmus/isthmus-gossip has no address yet")
	away := &url.Error{Op: "Get", URL: "https://10.96.0.1:443/api/v1", Err: errors.New("dial tcp 10.96.0.1:443: i/o timeout")}
	for name, tt := range map[string]struct {
		change   func(*fakeState)
		text     string // of the only problem or note
		remedy   string
		harmless bool
	}{
		"all is well": {change: func(*fakeState) {}},
		"forwarding to the agents is not set up": {func(s *fakeState) {
			s.dns = []finding.Finding{{Severity: finding.Note, Text: "no names", Remedy: "connect"}}
		}, "no names", "connect", true},
		"the Corefile was restored": {func(s *fakeState) { s.dns = []finding.Finding{{Text: "no names", Remedy: "connect"}} }, "no names", "connect", false},
		"a load balancer is being made": {
			func(s *fakeState) { s.noAddress, s.noAddressAt = pending, short },
			"remote clusters can't reach this watcher yet: the Service isthmus/isthmus-gossip has no address yet", "a few minutes", true,
		},
		"there are no load balancers": {
			func(s *fakeState) { s.noAddress, s.noAddressAt = pending, long },
			"remote clusters can't reach this watcher: the Service isthmus/isthmus-gossip has no address yet", "describe service isthmus-gossip", false,
		},
		"the control plane is upgraded": {func(s *fakeState) { s.noAddress, s.noAddressAt = away, short }, "the API server is unreachable: dial tcp 10.96.0.1:443: i/o timeout", "network policies", true},
		"a network policy":              {func(s *fakeState) { s.noAddress, s.noAddressAt = away, long }, "the API server is unreachable: dial tcp 10.96.0.1:443: i/o timeout", "network policies", false},
		"a network policy from the start": {
			func(s *fakeState) { s.noAddress, s.noAddressAt, s.ready = away, short, false }, "the API server is unreachable: dial tcp 10.96.0.1:443: i/o timeout", "network policies", false,
		},
		"a cluster that joins or leaves": {
			func(s *fakeState) { s.absent = map[string]time.Time{"north": time.Now()} }, "watchers of north are connected, but have published nothing yet", "`isthmus status` in north", true,
		},
		"a cluster that can't publish": {
			func(s *fakeState) { s.absent = map[string]time.Time{"north": long} }, "watchers of north are connected, but have published nothing yet", "`isthmus status` in north", false,
		},
		"a node of another cluster died": {
			func(s *fakeState) {
				s.seeds = unreachedSeed("a:1", "east", refused)
			},
			"seed a:1 is unreachable (refused), it belonged to east", "run `isthmus connect` again", true,
		},
		"a cluster was never reached": {
			func(s *fakeState) { s.seeds = unreachedSeed("a:1", "", refused) }, "seed a:1 is unreachable (refused)", "`isthmus retire NAME --context CONTEXT`", false,
		},
		"a cluster burned down": {
			func(s *fakeState) { s.silent = map[string]time.Duration{"east": time.Hour} }, "east has been unreachable for 1h0m0s", "`isthmus retire east --context CONTEXT`", false,
		},
		"another cluster's certificate": {
			func(s *fakeState) {
				s.silent, s.transport = map[string]time.Duration{"east": time.Hour}, []finding.Finding{
					{Code: finding.CertificateRefused, Subject: finding.Subject{Cluster: "north"}, Text: "it is not in the table"},
					{Code: finding.CertificateRefused, Subject: finding.Subject{Cluster: "east"}, Text: "this cluster refuses its watchers: its certificate expired on 2026-12-24", Remedy: "renew the certificate of east"},
				}
			}, "east has been unreachable for 1h0m0s, because this cluster refuses its watchers: its certificate expired on 2026-12-24", "renew the certificate of east", false,
		},
		"a cluster that fails the handshake": {
			func(s *fakeState) {
				s.silent = map[string]time.Duration{"east": time.Hour}
				s.transport = []finding.Finding{
					{Code: finding.HandshakeFailed, Subject: finding.Subject{Cluster: "east"}, Text: "TLS fails", Remedy: "allow its key"},
				}
			}, "east has been unreachable for 1h0m0s, because TLS fails", "allow its key", false,
		},
		"a seed that fails the handshake": {
			func(s *fakeState) {
				s.seeds = unreachedSeed("a:1", "", finding.New(finding.HandshakeFailed, "tls: handshake failure"))
			}, "seed a:1 is unreachable (tls: handshake failure)", "TCP connects, but TLS fails", false,
		},
		"a seed with another CA": {
			func(s *fakeState) {
				s.seeds = unreachedSeed("a:1", "east", finding.New(finding.CertificateRefused, "refused"))
			}, "seed a:1 is unreachable (refused)", "from the same CA", false,
		},
		"a seed that was revoked": {
			func(s *fakeState) {
				s.seeds = unreachedSeed("a:1", "east", finding.New(finding.CertificateRefused, "%w", trust.ErrRevoked))
			}, "seed a:1 is unreachable (its certificate was revoked)", "issue that cluster no new certificates", true,
		},
		"a cluster was removed": {
			func(s *fakeState) {
				s.seeds, s.silent = unreachedSeed("a:1", "north", refused), map[string]time.Duration{"north": time.Hour}
			}, "seed a:1 is unreachable (refused), it belonged to north", "run `isthmus connect` again", true,
		},
		"one of two relays restarts": {
			func(s *fakeState) {
				s.replica = []finding.Finding{{Code: finding.RelayUnreachable, Severity: finding.Note, Text: "no session", Remedy: "wait"}}
			}, "no session", "wait", true,
		},
		"two sites with the same addresses": {
			func(s *fakeState) {
				s.taken = []discovery.Conflict{
					{At: netip.MustParseAddrPort("10.0.0.5:0"), Holder: "node n1", Cluster: "east", Service: "user.production"},
					{At: netip.MustParseAddrPort("[fd00::5]:80"), Holder: `gateway set "default"`, Cluster: "east", Service: "user.production"},
				}
			}, `gateways of east have addresses that are already in use in west: 10.0.0.5 (node n1), [fd00::5]:80 (gateway set "default")`,
			"for user.production among others. Change the addresses in one cluster", false,
		},
		"a common load balancer": {
			func(s *fakeState) {
				s.taken = []discovery.Conflict{{At: netip.MustParseAddrPort("10.0.0.5:0"), Holder: "load balancer of production/user", Cluster: "east", Service: "user.production", Common: true}}
			}, "west and east have the same gateway addresses: 10.0.0.5 (user.production)", "this is expected for a shared load balancer", true,
		},
		"a namespace that is being deleted": {change: func(s *fakeState) {
			s.created = []kube.Outdated{{Service: "hello.isthmus-test", Setting: "expose", Since: long, Problem: "unable to create new content in namespace isthmus-test because it is being terminated"}}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			state := newFakeState()
			state.heard = map[string]time.Time{"west": time.Now(), "east": time.Now()}
			tt.change(state)
			got, err := serve(t, state).Status(t.Context())
			require.NoError(t, err)
			if tt.text == "" {
				require.Empty(t, got.Problems)
				require.Empty(t, got.Notes)
				return
			}
			found, none := got.Problems, got.Notes
			if tt.harmless {
				found, none = none, found
			}
			require.Empty(t, none)
			require.Len(t, found, 1)
			require.NotEmpty(t, found[0].Cluster)
			require.Equal(t, tt.text, found[0].Text)
			require.Contains(t, found[0].Remedy, tt.remedy)
		})
	}
}

// TestDuplicateMember: a watcher whose packets go to its copy blames the copy, and not the clusters that it no longer hears.
func TestDuplicateMember(t *testing.T) {
	for member, isCause := range map[string]bool{about.Watcher: true, "w-1.west": false, "w-0.north": false} {
		t.Run(member, func(t *testing.T) {
			state := newFakeState()
			state.heard = map[string]time.Time{"west": time.Now(), "east": time.Now()}
			state.silent = map[string]time.Duration{"east": time.Hour}
			state.transport = []finding.Finding{{
				Code: finding.DuplicateMember, Subject: finding.Subject{Cluster: gossip.ClusterOf(member), Object: member},
				Text: "two watchers have the same name", Remedy: "stop one of them",
			}}
			got, err := serve(t, state).Status(t.Context())
			require.NoError(t, err)
			require.Len(t, got.Problems, 2)
			require.Equal(t, finding.DuplicateMember, got.Problems[0].Code)
			unreachable := got.Problems[1]
			require.Equal(t, "east has been unreachable for 1h0m0s", unreachable.Text)
			require.Equal(t, isCause, unreachable.Consequence)
			require.Equal(t, isCause, unreachable.Remedy == "stop one of them", unreachable.Remedy)
		})
	}
}

// TestExplainWithoutDNS: an explanation is of no use to clients who never ask the agents, so it says so first.
func TestExplainWithoutDNS(t *testing.T) {
	state := newFakeState()
	state.dns = []finding.Finding{{Severity: finding.Note, Text: "no names", Remedy: "connect"}}
	c := serve(t, state)
	for from, want := range map[string][]string{"": {"no names: connect"}, "west": {"no names: connect"}, "east": nil, "eu/a": nil} {
		e, err := c.Explain(t.Context(), answer.Question{Name: "user.production", From: from})
		require.NoError(t, err)
		require.Equal(t, want, e.Problems, from)
	}
}

func TestRetiredClusterIsReported(t *testing.T) {
	state := newFakeState()
	state.problem = fmt.Errorf("cluster west: %w", replica.ErrRetired)
	s, err := serve(t, state).Status(t.Context())
	require.NoError(t, err)
	require.Equal(t, "west was retired, so only its own Pods serve its routed Services", s.Problems[0].Text)
	require.Contains(t, s.Problems[0].Remedy, "isthmus retire west --undo")
}
