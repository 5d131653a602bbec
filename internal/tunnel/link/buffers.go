package link

import (
	"encoding/binary"
	"sync"
)

// The sizes of pooled buffers.
const (
	SmallSize = 2 << 10
	largeSize = FrameSize + (FrameSize/RecordSize+1)*recordCost // for a full frame, also in TLS records
)

var (
	small = sync.Pool{New: func() any { return new([SmallSize]byte) }}
	large = sync.Pool{New: func() any { return new([largeSize]byte) }}
)

// Chunk is a piece of a byte stream, or a datagram, after room for a frame's header.
type Chunk []byte

// NewChunk returns a pooled buffer with room for at least so many bytes of payload.
func NewChunk(size int) Chunk {
	if HeaderSize+size <= SmallSize {
		return small.Get().(*[SmallSize]byte)[:]
	}
	return large.Get().(*[largeSize]byte)[:]
}

// Release returns the buffer to its pool, if it is from one.
func (c Chunk) Release() {
	switch cap(c) {
	case SmallSize:
		small.Put((*[SmallSize]byte)(c[:SmallSize]))
	case largeSize:
		large.Put((*[largeSize]byte)(c[:largeSize]))
	}
}

// Payload returns the bytes after the header.
func (c Chunk) Payload() []byte { return c[HeaderSize:] }

// Frame fills in the header.
func (c Chunk) Frame() []byte {
	size := len(c.Payload())
	if size == 0 {
		size = FrameEmpty
	}
	binary.BigEndian.PutUint16(c, uint16(size))
	return c
}
