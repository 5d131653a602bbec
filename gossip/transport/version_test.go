package transport

import (
	"bytes"
	"crypto/tls"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// TestOtherVersionsAreNamed: both sides of a hello learn who has to be upgraded.
func TestOtherVersionsAreNamed(t *testing.T) {
	for version, want := range map[byte]string{0: "older version (protocol 0, ours is 1): upgrade it", 2: "newer version (protocol 2, ours is 1): upgrade this cluster"} {
		b := hello{kind: kindPackets, from: "w0.east"}.encode()
		b[len(magic)] = version
		_, err := readHello(bytes.NewReader(b))
		require.ErrorContains(t, err, want)
		b = helloReply{name: "w0.east"}.encode()
		b[len(magic)] = version
		_, err = readHelloReply(bytes.NewReader(b))
		require.ErrorContains(t, err, want)
	}
}

// TestPeerWithoutOurProtocol: the remedy is an upgrade, and no open port.
func TestPeerWithoutOurProtocol(t *testing.T) {
	t.Parallel()
	prod := newAuthority(t, "prod")
	east := identity(t, prod, "east", trust.Watcher)
	west := start(t, Config{Name: "w0.west", Identity: identity(t, prod, "west", trust.Watcher)})
	for name, tt := range map[string]struct{ proto, want string }{
		"another protocol": {"isthmus-gossip/2", "runs a newer version, which does not speak isthmus-gossip/1 any more"},
		"another hello":    {ProtoGossip, "if it runs another version, upgrade the older cluster"},
	} {
		t.Run(name, func(t *testing.T) {
			l, err := tls.Listen("tcp", "127.0.0.1:0", east.Server(nil, tt.proto))
			require.NoError(t, err)
			defer l.Close()
			go func() {
				for c, err := l.Accept(); err == nil; c, err = l.Accept() {
					go func(c net.Conn) {
						defer c.Close()
						_, _ = c.Read(make([]byte, 100))
					}(c)
				}
			}()
			_, err = dialStream(t, west, gossip.Peer{Name: "w0.east", Addr: l.Addr().String()})
			require.ErrorContains(t, err, tt.want)
		})
	}
}
