package archive

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/lock"
)

const (
	// trickleInterval is far below the minute for which a node, or a proxy before it, waits for the next byte.
	trickleInterval = 5 * time.Second
	// reserveSize is how many bytes are held back for pauses of the source. They last for more than five hours.
	reserveSize = 4 << 10
	// flushSize is how many bytes are collected beyond the reserve, so that small writes share a packet.
	flushSize = 64 << 10
)

var errSendEnded = errors.New("the request to the node has ended")

// SendSteadily passes what write produces to send, and keeps bytes arriving while write waits for a bucket. A
// node of any release ends a request whose body pauses for a minute, and a restore could only start again from
// nothing. send is not called if write fails before it has filled the reserve.
func SendSteadily(ctx context.Context, write func(context.Context, io.Writer) error, send func(io.Reader) error) error {
	ctx, cancel := context.WithCancel(ctx)
	body, pipe := io.Pipe()
	isReady := make(chan struct{})
	w := &reserveWriter{to: pipe, markReady: sync.OnceFunc(func() { close(isReady) })}
	failure := make(chan error, 1)
	var running sync.WaitGroup
	defer func() {
		cancel()
		body.CloseWithError(errSendEnded)
		running.Wait()
	}()
	running.Go(func() {
		err := write(ctx, w)
		if err == nil {
			err = w.flushAll()
		}
		if err != nil {
			failure <- err
		}
		pipe.CloseWithError(err)
	})
	select {
	case err := <-failure:
		return err
	case <-isReady:
	}
	running.Go(func() {
		for backoff.Sleep(ctx, trickleInterval) {
			w.trickle()
		}
	})
	// Only SendSteadily closes the pipe, so every failure of write until then is its own.
	err := send(io.NopCloser(body))
	if err != nil && len(failure) > 0 {
		return <-failure
	}
	return err
}

// reserveWriter holds back the last reserveSize bytes that it was given.
type reserveWriter struct {
	to        io.Writer
	markReady func() // called once the reserve is full, or the source has ended

	mu   lock.Mutex
	held bytes.Buffer
}

// Write implements io.Writer.
func (w *reserveWriter) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for chunk := range slices.Chunk(p, flushSize) { // a large p is not copied as a whole
		w.held.Write(chunk)
		if w.held.Len() >= reserveSize {
			w.markReady()
		}
		if w.held.Len() < reserveSize+flushSize {
			continue
		}
		if _, err := w.to.Write(w.held.Next(w.held.Len() - reserveSize)); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

// trickle passes on what exceeds the reserve, or else one byte of it.
func (w *reserveWriter) trickle() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.held.Len() > 0 {
		_, _ = w.to.Write(w.held.Next(max(w.held.Len()-reserveSize, 1))) // a closed pipe fails the next write too
	}
}

func (w *reserveWriter) flushAll() error {
	w.markReady()
	w.mu.Lock()
	defer w.mu.Unlock()
	_, err := w.held.WriteTo(w.to)
	return err
}
