package linkv1

import (
	"bytes"
	"io"
	"net"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
)

// FuzzFrames: whatever a remote cluster sends in protocol 1, its end gets the payload of whole
// frames, and at most a part of the last one.
func FuzzFrames(f *testing.F) {
	f.Add([]byte("\x00\x02hi\xff\xff\x00\x03you\x00\x00"))
	f.Add([]byte("\x00\x02hi\xff\xfe"))
	f.Add([]byte("\x00\x05hi"))
	f.Fuzz(func(t *testing.T, b []byte) {
		local := &memory{}
		c := &bridge{
			link: &memory{in: bytes.NewReader(b)}, buffers: &buffers{},
			Connection: Connection{Local: local, Received: prometheus.NewCounter(prometheus.CounterOpts{Name: "received"})},
		}
		err := c.receiveAll()
		var want []byte
		whole := false
		for !whole && len(b) >= link.HeaderSize {
			size := int(b[0])<<8 | int(b[1])
			b = b[link.HeaderSize:]
			whole = size == link.FrameEnd || size == link.FrameReset
			if !whole && size != link.FrameEmpty {
				n := min(size, len(b))
				want, b = append(want, b[:n]...), b[n:]
			}
		}
		require.Equal(t, whole, err == nil)
		require.Equal(t, string(want), local.out.String())
	})
}

// memory is a connection that has got all that it will get.
type memory struct {
	net.Conn
	in  io.Reader
	out bytes.Buffer
}

func (m *memory) Read(b []byte) (int, error)      { return m.in.Read(b) }
func (m *memory) Write(b []byte) (int, error)     { return m.out.Write(b) }
func (m *memory) SetReadDeadline(time.Time) error { return nil }
func (m *memory) Close() error                    { return nil }

func (m *memory) ReadRecords(b []byte) (int, error)      { return m.Read(b) }
func (m *memory) WriteRecords([]byte, int, []byte) error { return nil }
