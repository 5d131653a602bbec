package socket_test

import (
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/tunnel/socket"
	"github.com/isthmus-dns/isthmus/test/lib/suspend"
)

func TestAnswersKeepaliveAcrossSuspension(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	c, err := net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	defer c.Close()

	answers := make(chan bool)
	go func() { answers <- socket.AnswersKeepalive(c.(*net.TCPConn)) }()
	suspend.For(t, 3*time.Second)
	require.True(t, <-answers)
}
