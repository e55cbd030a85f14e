package bulk

import (
	"context"
	"io"
	"iter"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/progress"
)

const (
	// These limits are lower than those of a job, because a node runs several exports and backups at once.
	readAheadMemory = Memory / 2
	readAheadItems  = MaxTransfers / 2
)

// Source is a blob that ReadAhead may read.
type Source struct {
	Size int64 // 0 for a blob that is not to be read ahead
	Open func(context.Context) (io.ReadCloser, error)
}

// ReadAhead calls use for each item in order, and meanwhile reads the small blobs of the next ones. The body is nil if
// the blob is large, or could not be read with its size. use then reads it itself, and so meets the error.
func ReadAhead[T any](
	ctx context.Context, items iter.Seq[T], sourceOf func(T) Source, use func(item T, body []byte) error,
) error {
	var reading sync.WaitGroup
	defer reading.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	queue := readQueue[T]{use: use}
	for item := range items {
		source := sourceOf(item)
		if !isHeld(source.Size) {
			source.Size = 0
		}
		for !queue.hasRoom(source.Size) {
			if err := queue.useFirst(); err != nil {
				return err
			}
		}

		read := &pendingRead[T]{item: item, size: source.Size, began: time.Now()}
		queue.reads = append(queue.reads, read)
		queue.bytes += read.size
		if read.size > 0 {
			read.body = make(chan []byte, 1)
			reading.Go(func() { read.body <- source.readAll(ctx) })
		}
	}

	for len(queue.reads) > 0 {
		if err := queue.useFirst(); err != nil {
			return err
		}
	}
	return nil
}

type pendingRead[T any] struct {
	item  T
	size  int64
	began time.Time
	body  chan []byte // nil if the item is not read ahead
}

// readQueue holds the items that ReadAhead has taken, and not used yet.
type readQueue[T any] struct {
	use   func(T, []byte) error
	reads []*pendingRead[T]
	bytes int64
	pace  pace
}

func (q *readQueue[T]) hasRoom(size int64) bool {
	return len(q.reads) < readAheadItems && q.bytes < q.pace.window() && q.bytes+size <= readAheadMemory
}

func (q *readQueue[T]) useFirst() error {
	first := q.reads[0]
	q.reads[0] = nil
	q.reads = q.reads[1:]
	q.bytes -= first.size

	var body []byte
	if first.body != nil {
		body = <-first.body
		q.pace.record(int64(len(body)), time.Since(first.began))
	}
	return q.use(first.item, body)
}

// readAll returns nil unless the blob has exactly its size.
func (s Source) readAll(ctx context.Context) []byte {
	content, err := s.Open(ctx)
	if err != nil {
		return nil
	}

	// Closing unblocks a Read that waits for another node.
	closeContent := sync.OnceFunc(func() { _ = content.Close() })
	defer closeContent()
	defer context.AfterFunc(ctx, closeContent)()

	body := make([]byte, s.Size+1) // one extra byte detects a blob that is too long
	length := 0
	for err == nil && length < len(body) {
		var n int
		n, err = content.Read(body[length:])
		length += n
		progress.Advance(ctx)
	}

	if err != io.EOF || int64(length) != s.Size {
		return nil
	}
	return body[:length]
}
