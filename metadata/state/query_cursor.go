package state

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
)

// HistoryAfter returns at most n changes with numbers above after, oldest first, and the number of the
// newest change. If the first number is not after+1, the changes in between have left the history.
// Unlike History, it lists all recorded tags of a deleted manifest.
func (s *State) HistoryAfter(after uint64, n int) (changes []NameChange, newest uint64, err error) {
	db, err := s.acquireDB()
	if err != nil {
		return nil, 0, err
	}
	defer s.mu.RUnlock()
	it, err := newPrefixIter(db, []byte{keyChange})
	if err != nil {
		return nil, 0, fmt.Errorf("read history: %w", err)
	}
	if it.Last() {
		newest, err = parseChangeNumber(it.Key()[1:])
	}
	for ok := err == nil && n > 0 && after < newest && it.SeekGE(changeKey(after+1)); ok; ok = len(changes) < n && it.Next() {
		var one changeRecord
		var number uint64
		if number, one, err = decodeChangeAt(it); err != nil {
			break
		}
		changes = append(changes, one.toNameChange(number))
	}
	if err := errors.Join(err, it.Close()); err != nil {
		return nil, 0, fmt.Errorf("read history: %w", err)
	}
	return changes, newest, nil
}

// Cursor returns the cursor under key. Its Revision is 0 if it does not exist.
func (s *State) Cursor(key string) (Setting, error) {
	db, err := s.acquireDB()
	if err != nil {
		return Setting{}, err
	}
	defer s.mu.RUnlock()
	return getCursor(db, key)
}

// Cursors returns all cursors, in key order.
func (s *State) Cursors() (cursors []Setting, err error) {
	db, err := s.acquireDB()
	if err != nil {
		return nil, err
	}
	defer s.mu.RUnlock()
	err = scanPrefix(db, cursorKey(""), func(key, v []byte) (bool, error) {
		one, err := decodeSetting(v)
		cursors = append(cursors, Setting{Key: string(key), Value: one.value, Revision: one.revision})
		return true, err
	})
	return cursors, err
}

func getCursor(r pebble.Reader, key string) (Setting, error) {
	var one settingRecord
	_, err := get(r, cursorKey(key), func(v []byte) (err error) {
		one, err = decodeSetting(v)
		return err
	})
	return Setting{Key: key, Value: one.value, Revision: one.revision}, err
}
