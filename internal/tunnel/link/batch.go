package link

import "runtime"

// batchSize is about one packet. With larger batches, the peer would idle while a burst of connections is accepted here.
const batchSize = 1200

// batchWriter merges the small frames of a link into one TLS record and one system call. The multiplexer writes each frame by
// itself, and a short connection has about ten. There is no timer: a batch leaves when it is full, or no other goroutine has work.
type batchWriter struct {
	link *Link
	// lock guards the rest, and is held while the link is written to, which may take long.
	lock      chan struct{}
	pending   []byte
	scheduled bool
}

func newBatchWriter(l *Link) *batchWriter { return &batchWriter{link: l, lock: make(chan struct{}, 1)} }

// Write queues or sends a frame. If a queued one cannot be sent, the link is closed.
func (w *batchWriter) Write(b []byte) (int, error) {
	w.lock <- struct{}{}
	defer func() { <-w.lock }()
	if len(b) > BulkSize {
		w.flush()
		buffer := large.Get().(*[largeSize]byte)
		defer large.Put(buffer)
		return len(b), w.link.WriteRecords(b, BulkSize, buffer[:])
	}
	switch w.pending = append(w.pending, b...); {
	case len(w.pending) >= batchSize:
		w.flush()
	case !w.scheduled:
		w.scheduled = true
		go w.flushWhenIdle()
	}
	return len(b), nil
}

func (w *batchWriter) flushWhenIdle() {
	runtime.Gosched()
	w.lock <- struct{}{}
	defer func() { <-w.lock }()
	w.scheduled = false
	w.flush()
}

func (w *batchWriter) flush() {
	if len(w.pending) == 0 {
		return
	}
	if _, err := w.link.Write(w.pending); err != nil {
		_ = w.link.Close()
	}
	w.pending = w.pending[:0]
}
