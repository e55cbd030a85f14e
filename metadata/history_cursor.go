package metadata

import (
	"context"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// HistoryAfter returns at most n changes with numbers above after from the local replica, oldest
// first, and the number of the newest change. Numbers have no gaps, so if the first is not after+1,
// the changes in between have left the history.
func (c *Catalog) HistoryAfter(after uint64, n int) (changes []NameChange, newest uint64, err error) {
	changes, newest, err = c.state.HistoryAfter(after, n)
	return changes, newest, wrapReadError("history", err)
}

// Cursor returns from the local replica what a reader of the history has stored under key. The
// Revision is 0 if there is nothing. This package does not interpret the value.
func (c *Catalog) Cursor(key string) (Setting, error) {
	cursor, err := c.state.Cursor(key)
	return cursor, wrapReadError("cursor", err)
}

// Cursors returns all cursors from the local replica, in key order.
func (c *Catalog) Cursors() ([]Setting, error) {
	cursors, err := c.state.Cursors()
	return cursors, wrapReadError("cursors", err)
}

// SetCursor stores a value of up to 4 KiB, or deletes the cursor if value is nil. It returns
// ErrConflict unless the cursor has the given revision.
func (c *Catalog) SetCursor(ctx context.Context, key string, value []byte, revision uint64) error {
	op := &wire.Cursor{Key: key, Value: value, Revision: revision}
	if _, err := c.write(ctx, &wire.Command{Op: &wire.Command_Cursor{Cursor: op}}); err != nil {
		return wrapWrite("store cursor", err)
	}
	return nil
}
