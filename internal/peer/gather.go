package peer

import (
	"context"
	"errors"
	"sync"
	"time"
)

// maxConcurrentAsks limits the members that one Gather asks at a time. A silent member keeps its slot until the
// timeout, so the limit exceeds the size of a large zone: the loss of one then costs a single timeout.
const maxConcurrentAsks = 256

// ErrDown is the error of a member that Gather did not ask, because it is known to be down.
var ErrDown = errors.New("the member is down")

// Answer is a member's answer to Gather.
type Answer[M, T any] struct {
	Member M
	Value  T
}

// Silent is a member that gave Gather no answer, with the reason.
type Silent[M any] struct {
	Member M
	Err    error
}

// Gather calls ask for all members in parallel, and waits for the calls. Each member is in exactly one of the
// results, and both are in the order of members.
//
// A member for which isDown is true is not asked, and is silent with ErrDown; if isDown is nil, all are asked.
// timeout applies to each call from its own start. With a timeout of 0, only ctx and ask limit a call.
func Gather[M, T any](
	ctx context.Context, members []M, isDown func(M) bool, timeout time.Duration, ask func(context.Context, M) (T, error),
) (answers []Answer[M, T], silent []Silent[M]) {
	values := make([]T, len(members))
	errs := make([]error, len(members))
	slots := make(chan struct{}, maxConcurrentAsks)
	var calls sync.WaitGroup
	for i, member := range members {
		if isDown != nil && isDown(member) {
			errs[i] = ErrDown
			continue
		}
		slots <- struct{}{}
		calls.Go(func() {
			defer func() { <-slots }()
			ctx, cancel := withOptionalTimeout(ctx, timeout)
			defer cancel()
			values[i], errs[i] = ask(ctx, member)
		})
	}
	calls.Wait()
	for i, member := range members {
		if errs[i] != nil {
			silent = append(silent, Silent[M]{member, errs[i]})
		} else {
			answers = append(answers, Answer[M, T]{member, values[i]})
		}
	}
	return answers, silent
}

// Broadcast is Gather for requests whose answer is only success or failure.
func Broadcast[M any](
	ctx context.Context, members []M, isDown func(M) bool, timeout time.Duration, send func(context.Context, M) error,
) []Silent[M] {
	_, silent := Gather(ctx, members, isDown, timeout, func(ctx context.Context, member M) (struct{}, error) {
		return struct{}{}, send(ctx, member)
	})
	return silent
}

func withOptionalTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	if timeout == 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, timeout)
}
