package link

import (
	"errors"
	"net"
	"sync"
)

const (
	// RecordSize is what a small TLS record carries.
	RecordSize = 4 << 10
	// BulkSize is what the largest one carries.
	BulkSize = 16 << 10
	// recordCost is what a record adds (RFC 8446 section 5.2: header, type and tag).
	recordCost = 5 + 1 + 16
)

// records is the TCP connection below the TLS of a link. It sends and reads several records
// with one system call.
type records struct {
	net.Conn

	mu   sync.Mutex
	held []byte // records that wait to be sent; nil: they leave at once

	// Of the reading side:
	used   bool // a byte has arrived
	eager  bool // more is under way than one Read takes
	buffer *[largeSize]byte
	ahead  []byte // what is left in it
}

// NetConn returns the connection below.
func (r *records) NetConn() net.Conn { return r.Conn }

func (r *records) Write(b []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.held == nil {
		return r.Conn.Write(b)
	}
	r.held = append(r.held, b...)
	return len(b), nil
}

func (r *records) hold(buffer []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.held = buffer[:0]
}

func (r *records) release() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	held := r.held
	r.held = nil
	_, err := r.Conn.Write(held)
	return err
}

func (r *records) Read(b []byte) (int, error) {
	if len(r.ahead) == 0 {
		if !r.eager {
			n, err := r.Conn.Read(b)
			r.used = r.used || n > 0
			return n, err
		}
		r.buffer = large.Get().(*[largeSize]byte)
		n, err := r.Conn.Read(r.buffer[:])
		if err != nil {
			r.settle()
			return 0, err
		}
		r.ahead = r.buffer[:n]
	}
	n := copy(b, r.ahead)
	if r.ahead = r.ahead[n:]; len(r.ahead) == 0 {
		r.settle()
	}
	return n, nil
}

func (r *records) settle() {
	large.Put(r.buffer)
	r.buffer, r.ahead = nil, nil
}

// WriteRecords sends b in records of a size, with one system call. The buffer holds them meanwhile.
func (l *Link) WriteRecords(b []byte, size int, buffer []byte) (err error) {
	below := l.NetConn().(*records)
	below.hold(buffer)
	for len(b) > 0 && err == nil {
		var n int
		n, err = l.Write(b[:min(len(b), size)])
		b = b[n:]
	}
	return errors.Join(err, below.release())
}

// ReadRecords reads a part of a frame: a record, and what else has arrived whole.
func (l *Link) ReadRecords(b []byte) (n int, err error) {
	if len(b) <= RecordSize {
		return l.Read(b)
	}
	below := l.NetConn().(*records)
	below.eager = true
	defer func() { below.eager = false }()
	for {
		var more int
		more, err = l.Read(b[n:])
		n += more
		if next := min(RecordSize, len(b)-n); err != nil || next == 0 || len(below.ahead) < next+recordCost {
			break
		}
	}
	if n > 0 {
		return n, nil // an error comes again
	}
	return 0, err
}
