package requests

import (
	"bufio"
	"io"
	"runtime"
	"sync"

	"github.com/isthmus-dns/isthmus/internal/tunnel/account"
)

// net/http takes a system call for each HTTP/2 request or response that it writes, and two for each frame that its server reads.
// These types let the streams of a connection share them. Neither has a buffer while its connection is idle.

// batchSize holds dozens of small requests.
const batchSize = 4 << 10

var (
	batchWriters = sync.Pool{New: func() any { return bufio.NewWriterSize(nil, batchSize) }}
	batchReaders = sync.Pool{New: func() any { return bufio.NewReaderSize(nil, batchSize) }}
)

// batchWriter merges small writes. There is no timer: a batch leaves when it is full, or when the other goroutines have had their
// turn. While the connection takes no more, Write waits, so one batch is all that it ever holds.
type batchWriter struct {
	conn   io.Writer
	buffer *account.Buffer

	// lock guards the rest. It is a channel because it is held while conn is written to.
	lock    chan struct{}
	pending *bufio.Writer // nil while there is no batch
	err     error         // of an earlier batch
}

func newBatchWriter(conn io.Writer, buffer *account.Buffer) *batchWriter {
	return &batchWriter{conn: conn, buffer: buffer, lock: make(chan struct{}, 1)}
}

// Write queues or sends b. If a batch cannot be sent, all later calls fail.
func (w *batchWriter) Write(b []byte) (int, error) {
	w.lock <- struct{}{}
	defer func() { <-w.lock }()
	if w.err != nil {
		return 0, w.err
	}

	if w.pending == nil {
		w.pending = batchWriters.Get().(*bufio.Writer)
		w.pending.Reset(w.conn)
		w.buffer.Add(batchSize)
		go func() {
			runtime.Gosched()
			_ = w.flush() // a failure shows when reading, and in the next Write
		}()
	}
	return w.pending.Write(b)
}

// flush returns when all that was written has been sent, or has failed.
func (w *batchWriter) flush() error {
	w.lock <- struct{}{}
	defer func() { <-w.lock }()
	if w.pending == nil {
		return w.err
	}

	w.err = w.pending.Flush()
	w.pending.Reset(nil)
	batchWriters.Put(w.pending)
	w.pending = nil
	w.buffer.Add(-batchSize)
	return w.err
}

// batchReader reads ahead on request. One goroutine uses it.
type batchReader struct {
	conn   io.Reader
	buffer *account.Buffer
	ahead  *bufio.Reader // nil while nothing is left of the last batch
}

// read takes all that has arrived from the connection if isUnderWay says that it will not have to wait for long.
func (r *batchReader) read(b []byte, isUnderWay bool) (int, error) {
	if r.ahead == nil {
		if !isUnderWay {
			return r.conn.Read(b)
		}
		r.ahead = batchReaders.Get().(*bufio.Reader)
		r.ahead.Reset(r.conn)
		r.buffer.Add(batchSize)
	}

	n, err := r.ahead.Read(b)
	if r.ahead.Buffered() == 0 {
		r.ahead.Reset(nil)
		batchReaders.Put(r.ahead)
		r.ahead = nil
		r.buffer.Add(-batchSize)
	}
	return n, err
}
