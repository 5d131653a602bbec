package proxy_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
)

// usesProtocol1 reports whether a test runs below TestProtocol1. Its tunnels then offer no other protocol.
func usesProtocol1(t testing.TB) bool { return strings.HasPrefix(t.Name(), "TestProtocol1") }

// TestProtocol1 repeats the tests that hold for both protocols.
func TestProtocol1(t *testing.T) {
	for name, test := range map[string]func(*testing.T){
		"Order": TestOrder, "Bytes": TestBytes, "Strangers": TestStrangers, "Roots": TestRoots, "Cut": TestCut, "Limits": TestLimits,
		"UDP": TestUDP, "ClientAddress": TestClientAddress, "GoneClient": TestGoneClient, "LateReset": TestLateReset, "Stalled": TestStalled,
		"ClusterVanishes": TestClusterVanishes, "Upgrade": TestUpgrade, "Idle": TestIdle, "SlowReader": TestSlowReader, "IdleUDP": TestIdleUDP,
		"Questions": TestQuestions, "ShortOutage": TestShortOutage, "RollingUpdate": TestRollingUpdate, "Random": TestRandomEnds,
		"RequestIsNeverDeliveredTwice": TestRequestIsNeverDeliveredTwice, "LinkEndsWithCertificate": TestLinkEndsWithCertificate,
		"RevocationEndsConnections": TestRevocationEndsConnections, "Open": TestOpen, "OpenNeverDeliversTwice": TestOpenNeverDeliversTwice,
		"ConnEnds": TestConnEnds, "ConnStaysOpen": TestConnStaysOpen,
		"SuccessorGetsNewStreams": TestSuccessorGetsNewStreams, "RefusingTunnelIsLeft": TestRefusingTunnelIsLeft,
	} {
		t.Run(name, test)
	}
}

func onlyProtocol1(c *proxy.Config) { c.Protocols = []string{proxy.Proto} }

// TestMixedProtocols: a tunnel falls back to protocol 1 in both directions.
func TestMixedProtocols(t *testing.T) {
	a := authority(t)
	old, current := start(t, a, "east", server(t, says("east")), onlyProtocol1), start(t, a, "west", server(t, says("west")))
	for from, to := range map[*cluster]*cluster{old: current, current: old} {
		from.route(to)
		addr := from.forward(t, orders)
		for range 10 {
			got, err := ask(t, addr, "hello")
			require.NoError(t, err)
			require.Equal(t, to.peer.Cluster+": hello", got)
		}
	}
}
