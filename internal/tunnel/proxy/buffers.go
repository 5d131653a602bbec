package proxy

import (
	"encoding/binary"
	"sync"
)

const (
	smallSize = 2 << 10
	largeSize = frameSize + (frameSize/recordSize+1)*recordCost // for a full frame, also in TLS records
)

var (
	small = sync.Pool{New: func() any { return new([smallSize]byte) }}
	large = sync.Pool{New: func() any { return new([largeSize]byte) }}
)

// chunk is a piece of a byte stream, or a datagram, after room for a frame's header.
type chunk []byte

// newChunk returns a pooled buffer with room for at least so many bytes of payload.
func newChunk(size int) chunk {
	if headerSize+size <= smallSize {
		return small.Get().(*[smallSize]byte)[:]
	}
	return large.Get().(*[largeSize]byte)[:]
}

// release returns the buffer to its pool, if it is from one.
func (c chunk) release() {
	switch cap(c) {
	case smallSize:
		small.Put((*[smallSize]byte)(c[:smallSize]))
	case largeSize:
		large.Put((*[largeSize]byte)(c[:largeSize]))
	}
}

func (c chunk) payload() []byte { return c[headerSize:] }

// frame fills in the header.
func (c chunk) frame() []byte {
	size := len(c.payload())
	if size == 0 {
		size = frameEmpty
	}
	binary.BigEndian.PutUint16(c, uint16(size))
	return c
}
