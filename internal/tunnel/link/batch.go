package link

import (
	"math"
	"runtime"
	"sync"
	"time"
)

// batchSize is about one packet. With larger batches, the peer would idle while a burst of connections is accepted here.
const batchSize = 1200

// batchWriter merges the small frames of a link into one TLS record and one system call. The multiplexer writes each frame by
// itself, and a short connection has about ten. There is no timer: a batch leaves when it is full, or no other goroutine has work.
type batchWriter struct {
	link *Link
	// writing is held while the link is written to, which may take long. It guards the next two.
	writing  chan struct{}
	spare    []byte
	extended time.Time // the write deadline

	mu        sync.Mutex
	pending   []byte
	scheduled bool
}

func newBatchWriter(l *Link) *batchWriter {
	return &batchWriter{link: l, writing: make(chan struct{}, 1)}
}

// Write queues or sends a frame. If a queued one cannot be sent, the link is closed.
func (w *batchWriter) Write(b []byte) (int, error) {
	if len(b) <= BulkSize && w.add(b, batchSize) {
		return len(b), nil
	}
	w.writing <- struct{}{}
	defer func() { <-w.writing }()
	if w.flush(); len(b) <= BulkSize {
		return len(b), nil
	}
	buffer := large.Get().(*[largeSize]byte)
	defer large.Put(buffer)
	return len(b), w.link.WriteRecords(b, BulkSize, buffer[:])
}

// Queue queues a small frame, and never waits.
func (w *batchWriter) Queue(b []byte) { w.add(b, math.MaxInt) }

// add queues a frame, and reports whether the batch is below a size. Otherwise the caller must flush it.
func (w *batchWriter) add(b []byte, size int) (hasRoom bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.pending = append(w.pending, b...)
	if hasRoom = len(w.pending) < size; hasRoom && !w.scheduled {
		w.scheduled = true
		go w.flushWhenIdle()
	}
	return hasRoom
}

func (w *batchWriter) flushWhenIdle() {
	runtime.Gosched()
	w.writing <- struct{}{}
	defer func() { <-w.writing }()
	w.mu.Lock()
	w.scheduled = false
	w.mu.Unlock()
	w.flush()
}

func (w *batchWriter) flush() {
	if time.Since(w.extended) > deadAfter { // against a peer that pings, and never reads
		w.extended = time.Now()
		_ = w.link.SetWriteDeadline(w.extended.Add(2 * deadAfter))
	}
	w.mu.Lock()
	w.pending, w.spare = w.spare[:0], w.pending
	w.mu.Unlock()
	if len(w.spare) == 0 {
		return
	}
	if _, err := w.link.Write(w.spare); err != nil {
		_ = w.link.Close()
	}
}
