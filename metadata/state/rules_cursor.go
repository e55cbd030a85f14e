package state

import "github.com/flotilla-registry/flotilla/metadata/wire"

// A cursor records how far a reader, such as a webhook, has got in the history. Like a setting, it is
// an opaque value with a revision. It is a kind of its own because it changes every few seconds, and
// each change of a setting makes all nodes parse their settings again.

// maxCursorSize affects the result of an entry, so changing it requires a new feature level. The
// proposer limits the number of cursors.
const maxCursorSize = 4 << 10

// applyCursor writes or deletes a cursor, provided that it has the expected revision.
func (t *tx) applyCursor(op *wire.Cursor) (decision, error) {
	if !isValidSettingKey(op.Key) || len(op.Value) > maxCursorSize {
		return decision{verdict: badRequest}, nil
	}
	old, err := getCursor(t.batch, op.Key)
	switch {
	case err != nil:
		return decision{}, err
	case old.Revision != op.Revision:
		return decision{verdict: revisionMismatch}, nil
	case op.Value == nil:
		return decision{}, t.deleteKeys(cursorKey(op.Key))
	}
	return decision{}, t.batch.Set(cursorKey(op.Key), settingRecord{revision: t.progress.index, value: op.Value}.encode(), nil)
}
