package bulk

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"
)

// streamBufferSize is large, so that the two goroutines of a stream rarely wait for each other.
const streamBufferSize = 256 << 10

var errRestUnread = errors.New("the transfer needs no more of the content")

// Store passes content, which has size bytes, to store in the background. It returns once it has read content, so that
// the caller can go on to the next blob while store waits for copies and syncs. Only the caller's goroutine reads content.
//
// Store fails once the group has. An error of content is returned, and leaves the other transfers running. Nothing may
// name a blob before its store has succeeded, which Flush and Wait prove.
func (g *Group) Store(content io.Reader, size int64, store func(context.Context, io.Reader) error) error {
	g.backlog.awaitRoom()

	began := time.Now()
	storeAndCount := func(ctx context.Context, content io.Reader) error {
		defer g.backlog.finish(size, began)
		return store(ctx, content)
	}

	var err error
	if isHeld(size) {
		err = g.ReadAndStart(content, size, func(ctx context.Context, body []byte) error {
			return storeAndCount(ctx, bytes.NewReader(body))
		})
	} else {
		err = g.stream(content, storeAndCount)
	}
	if err == nil {
		g.backlog.add(size)
	}
	return err
}

// isHeld is false for an empty blob too, because a source verifies its content only if it is read.
func isHeld(size int64) bool { return size > 0 && size <= MaxHeldSize }

// stream starts store, and copies content to it.
func (g *Group) stream(content io.Reader, store func(context.Context, io.Reader) error) error {
	share, err := g.reserve(MaxHeldSize)
	if err != nil {
		return err
	}

	reader, writer := io.Pipe()
	var hasContentFailed atomic.Bool
	g.runWithShare(share, func(ctx context.Context) error {
		err := store(ctx, reader)
		if hasContentFailed.Load() {
			return nil // err is only a consequence
		}

		reader.CloseWithError(cmp.Or(err, errRestUnread))
		return err
	})

	_, err = io.CopyBuffer(writer, content, make([]byte, streamBufferSize))
	if err == errRestUnread {
		return nil
	}
	hasContentFailed.Store(err != nil)
	writer.CloseWithError(err)

	// A transfer that was cancelled hides the failure that has caused it.
	if err != nil {
		return cmp.Or(context.Cause(g.ctx), err)
	}
	return nil
}

// backlog counts the bytes that were read, and are not stored yet.
type backlog struct {
	mu       sync.Mutex
	finished sync.Cond
	bytes    int64 // too low for a moment if a transfer ends before add
	pace     pace
}

func newBacklog(windowFloor int64) *backlog {
	b := &backlog{pace: pace{floor: windowFloor}}
	b.finished.L = &b.mu
	return b
}

// awaitRoom needs no context, because it waits only for transfers, which end with theirs.
func (b *backlog) awaitRoom() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for b.bytes >= b.pace.window() {
		b.finished.Wait()
	}
}

func (b *backlog) add(size int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.bytes += size
}

func (b *backlog) finish(size int64, began time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.bytes -= size
	b.pace.record(size, time.Since(began))
	b.finished.Broadcast()
}
