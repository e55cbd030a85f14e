package cores

import (
	"cmp"
	"io"
	"slices"
)

const (
	// ChunkSize is the best size for writes to a Pipe. A shorter one takes as much of its buffer.
	ChunkSize = 64 << 10

	// The buffer of a Pipe has so many chunks. That of a large blob evens out files that are slow in different steps.
	shortPipeLen = 16
	pipeLen      = 64
	longPipeLen  = 256
)

// Pipe reads what a function writes in a goroutine of its own. While the task has an idle core, the function runs ahead of the
// reader. Otherwise the two take turns, and buffer next to nothing. An empty write reaches the reader as a Read of 0 bytes.
type Pipe struct {
	turn   *Turn
	chunks chan []byte   // closed once the function has returned
	spare  chan []byte   // chunks that the reader has consumed
	demand chan struct{} // the reader sends on it while it waits
	closed chan struct{}
	err    error // valid once chunks is closed

	current []byte // the chunk that is being read
	offset  int    // in current
}

// StartPipe calls produce in the background. The caller must Close the Pipe, once and not during a Read.
func (t *Turn) StartPipe(produce func(io.Writer) error) *Pipe {
	n := shortPipeLen
	switch class := Classify(t.task.Size); {
	case class == Large && !t.scheduler.isMemoryScarce:
		n = longPipeLen
	case class != Small:
		n = pipeLen
	}
	p := &Pipe{turn: t, chunks: make(chan []byte, n), spare: make(chan []byte, n+2), demand: make(chan struct{}), closed: make(chan struct{})}
	go func() {
		defer close(p.chunks)
		p.err = produce(pipeWriter{p})
	}()
	return p
}

// ReadAhead returns a Pipe with the content of r.
func (t *Turn) ReadAhead(r io.Reader) *Pipe {
	return t.StartPipe(func(w io.Writer) error {
		_, err := io.CopyBuffer(w, struct{ io.Reader }{r}, make([]byte, ChunkSize))
		return err
	})
}

// Read implements io.Reader. After all bytes it returns the function's error, or io.EOF.
func (p *Pipe) Read(b []byte) (int, error) {
	if p.offset == len(p.current) && !p.receiveChunk() {
		return 0, cmp.Or(p.err, io.EOF)
	}
	n := copy(b, p.current[p.offset:])
	p.offset += n
	return n, nil
}

// receiveChunk replaces the current chunk, and reports whether there was another.
func (p *Pipe) receiveChunk() (isOpen bool) {
	if p.current != nil {
		p.spare <- p.current // it has room for all chunks
	}
	p.offset = 0
	for {
		demand := p.demand
		if len(p.chunks) > 0 {
			demand = nil
		}
		select {
		case p.current, isOpen = <-p.chunks:
			return isOpen
		case demand <- struct{}{}:
		}
	}
}

// Close makes the function's writes fail, and waits until it has returned.
func (p *Pipe) Close() error {
	close(p.closed)
	for p.receiveChunk() {
	}
	return nil
}

type pipeWriter struct{ pipe *Pipe }

func (w pipeWriter) Write(b []byte) (int, error) {
	if len(b) == 0 {
		return 0, w.send(nil)
	}
	for part := range slices.Chunk(b, ChunkSize) {
		var chunk []byte
		select {
		case chunk = <-w.pipe.spare:
		default:
			chunk = make([]byte, ChunkSize)
		}
		if err := w.send(append(chunk[:0], part...)); err != nil {
			return 0, err
		}
	}
	return len(b), nil
}

// send passes on one chunk. It always returns, because Close reads to the end.
func (w pipeWriter) send(chunk []byte) error {
	p := w.pipe
	p.chunks <- chunk
	if !p.turn.hasIdleCore() {
		<-p.demand
	}
	select {
	case <-p.closed:
		return io.ErrClosedPipe
	default:
		return nil
	}
}
