package bulk

import (
	"cmp"
	"context"
	"io"
	"slices"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
)

const (
	// maxRequests leaves the account's other clients an eighth of what a node allows it by default. The node can resume as
	// many uploads after a broken connection.
	maxRequests = 224

	// After an overload, a Sender waits for overloadDelay, and divides its limit by overloadDivisor.
	overloadDelay   = time.Second
	overloadDivisor = 4
)

// Sender sends the requests of a command to a node, many at once. If the node has a lower limit, it repeats the refused
// ones with fewer at once. Its calls must follow each other.
type Sender struct {
	isOverload func(error) bool
	limit      int64
	// hasBegun is false until a request was sent. The first goes alone, so that a wrong password is tried only once.
	hasBegun bool
}

// NewSender returns a Sender. isOverload reports whether an error refuses a request because there are too many.
func NewSender(isOverload func(error) bool) *Sender {
	return &Sender{isOverload: isOverload, limit: maxRequests}
}

// Send is like Each, within the limits of s. send may be called again for an item after an overload.
func Send[T any](ctx context.Context, s *Sender, items []T, sizeOf func(T) int64, send func(context.Context, T) error) error {
	return sendInRounds(ctx, s, items, func(r *round, requests []*request[T]) error {
		shareOf := func(q *request[T]) int64 {
			if sizeOf == nil {
				return 0
			}
			return sizeOf(q.item)
		}

		return Each(ctx, NewBudget(Memory, s.limit), requests, shareOf, func(ctx context.Context, q *request[T]) error {
			if r.isOverloaded.Load() {
				return nil
			}
			return q.recordOutcome(r, send(ctx, q.item))
		})
	})
}

// StoreFunc takes the content of a blob as Group.Store does.
type StoreFunc func(content io.Reader, size int64) error

// Upload is like Send for requests that carry a blob. read opens the blob of an item, and passes it to its StoreFunc,
// which calls send in the background. The calls of read begin in the order of items, and reads limits their number.
func Upload[T any](
	ctx context.Context, s *Sender, reads Budget, items []T,
	read func(context.Context, T, StoreFunc) error,
	send func(context.Context, T, io.Reader) error,
) error {
	return sendInRounds(ctx, s, items, func(r *round, requests []*request[T]) error {
		uploads := NewBudget(Memory, s.limit).NewGroup(ctx)
		err := Each(uploads.Context(), reads, requests, nil, func(ctx context.Context, q *request[T]) error {
			if r.isOverloaded.Load() {
				return nil
			}

			q.isDone = true // unless read calls for an upload, and that is refused
			return read(ctx, q.item, func(content io.Reader, size int64) error {
				return uploads.Store(content, size, func(ctx context.Context, content io.Reader) error {
					return q.recordOutcome(r, send(ctx, q.item, content))
				})
			})
		})
		return cmp.Or(uploads.Wait(), err)
	})
}

// round is one attempt to send requests. An overload lets those that have begun finish, and defers the others.
type round struct {
	sender       *Sender
	isOverloaded atomic.Bool
}

type request[T any] struct {
	item   T
	isDone bool
}

// recordOutcome returns err, unless a later round is to repeat the request.
func (q *request[T]) recordOutcome(r *round, err error) error {
	q.isDone = err == nil
	if err != nil && r.sender.limit > 1 && r.sender.isOverload(err) {
		r.isOverloaded.Store(true)
		return nil
	}
	return err
}

func sendInRounds[T any](ctx context.Context, s *Sender, items []T, send func(*round, []*request[T]) error) error {
	pending := make([]*request[T], len(items))
	for i, item := range items {
		pending[i] = &request[T]{item: item}
	}

	for len(pending) > 0 {
		requests := pending
		if !s.hasBegun {
			requests = pending[:1]
		}
		s.hasBegun = true

		r := &round{sender: s}
		if err := send(r, requests); err != nil {
			return err
		}
		pending = slices.DeleteFunc(pending, func(q *request[T]) bool { return q.isDone })

		if r.isOverloaded.Load() {
			s.limit = max(s.limit/overloadDivisor, 1)
			backoff.Sleep(ctx, overloadDelay) // if ctx ends, the next round fails
		}
	}
	return nil
}
