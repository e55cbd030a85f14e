package bulk

import (
	"cmp"
	"context"
	"io"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"
)

const (
	// Memory is how many bytes the transfers of one job hold together.
	Memory = 32 << 20
	// MaxTransfers is how many transfers a node runs at once for one job.
	MaxTransfers = 256
	// MaxHeldSize is the size in bytes of the largest blob that is held in memory. Larger ones are streamed.
	MaxHeldSize = 2 << 20
)

// ManifestShare returns the share of a budget for storing a manifest of size bytes. A node holds several copies of it
// on the way into the log.
func ManifestShare(size int64) int64 { return 4 * size }

// Budget limits the number and the memory of transfers. Its copies share the limits.
type Budget struct {
	free        *semaphore.Weighted // in bytes
	memory      int64
	minShare    int64 // what the smallest transfer takes of free, which limits their number
	windowFloor int64 // see pace.floor
}

// NewBudget returns a budget of memory bytes for at most maxTransfers at once.
func NewBudget(memory, maxTransfers int64) Budget {
	return Budget{free: semaphore.NewWeighted(memory), memory: memory, minShare: memory / maxTransfers}
}

// NewJobBudget returns a budget of Memory and MaxTransfers.
func NewJobBudget() Budget {
	b := NewBudget(Memory, MaxTransfers)
	b.windowFloor = minJobWindow
	return b
}

// IsSerial reports whether the budget allows only one transfer at a time.
func (b Budget) IsSerial() bool { return b.minShare == b.memory }

// Group owns the goroutines of some transfers. The first that fails cancels the others. Its creator must call Wait.
// A transfer must not start another one under the same budget, because both could then wait for it.
type Group struct {
	budget  Budget
	ctx     context.Context
	running *errgroup.Group
	backlog *backlog // of Store
}

// NewGroup returns a group whose transfers end with ctx.
func (b Budget) NewGroup(ctx context.Context) *Group {
	running, ctx := errgroup.WithContext(context.WithValue(ctx, inGroupKey{}, true))
	return &Group{budget: b, ctx: ctx, running: running, backlog: newBacklog(b.windowFloor)}
}

type inGroupKey struct{}

// IsInGroup reports whether ctx belongs to a transfer of a Group, and so probably to one of many.
func IsInGroup(ctx context.Context) bool { return ctx.Value(inGroupKey{}) != nil }

// Context ends when a transfer fails, and with Wait.
func (g *Group) Context() context.Context { return g.ctx }

// Start runs step in the background, as a transfer that holds no bytes. It fails once the group has.
func (g *Group) Start(step func(context.Context) error) error {
	share, err := g.reserve(0)
	if err == nil {
		g.runWithShare(share, step)
	}
	return err
}

// ReadAndStart waits until the budget has room for size bytes, reads them from content, and passes them to transfer
// in the background. It fails once the group has. An error of content leaves the other transfers running.
func (g *Group) ReadAndStart(content io.Reader, size int64, transfer func(context.Context, []byte) error) error {
	share, err := g.reserve(size)
	if err != nil {
		return err
	}

	body := make([]byte, size)
	if _, err := io.ReadFull(content, body); err != nil {
		g.budget.free.Release(share)
		return err
	}

	g.runWithShare(share, func(ctx context.Context) error { return transfer(ctx, body) })
	return nil
}

// reserve gives the whole budget to a transfer that exceeds it.
func (g *Group) reserve(size int64) (share int64, _ error) {
	share = min(max(size, g.budget.minShare), g.budget.memory)
	if g.budget.free.Acquire(g.ctx, share) != nil {
		return 0, context.Cause(g.ctx)
	}
	return share, nil
}

func (g *Group) runWithShare(share int64, transfer func(context.Context) error) {
	g.running.Go(func() error {
		err := transfer(g.ctx)
		if err != nil {
			// Whoever waits for this share must find the group failed, which it is only after the return.
			context.AfterFunc(g.ctx, func() { g.budget.free.Release(share) })
			return err
		}

		g.budget.free.Release(share)
		return nil
	})
}

// Flush returns nil once all transfers under the budget have succeeded. Unlike Wait, it leaves the group usable.
func (g *Group) Flush() error {
	share, err := g.reserve(g.budget.memory)
	g.budget.free.Release(share)
	return err
}

// Wait returns once all transfers have ended, with the error of the first that failed. It may be called again.
func (g *Group) Wait() error { return g.running.Wait() }

// Each calls transfer for many items at once, in their order, and waits for all. sizeOf returns the share of the budget
// that a call needs, in bytes, and may be nil. The first error cancels the other calls.
func Each[T any](
	ctx context.Context, b Budget, items []T, sizeOf func(T) int64, transfer func(context.Context, T) error,
) error {
	group := b.NewGroup(ctx)
	for _, item := range items {
		var size int64
		if sizeOf != nil {
			size = sizeOf(item)
		}

		share, err := group.reserve(size)
		if err != nil {
			return cmp.Or(group.Wait(), err)
		}
		group.runWithShare(share, func(ctx context.Context) error { return transfer(ctx, item) })
	}
	return group.Wait()
}
