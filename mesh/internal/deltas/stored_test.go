package deltas

import (
	"io/fs"
	"testing"
)

// damagedDerived is a DerivedStore in which the file of one key is damaged.
type damagedDerived struct {
	DerivedStore
	key storedKey
}

func (s damagedDerived) OpenDerived(key storedKey) (DerivedFile, error) {
	if key == s.key {
		return nil, fs.ErrNotExist
	}
	return nil, nil
}

func TestOnlyAStoredDeltaIsCheckedOnDisk(t *testing.T) {
	key := newStoredKey("a delta")
	s := &Service{derived: damagedDerived{key: key}}
	for stored, want := range map[*storedDelta]error{nil: nil, {}: fs.ErrNotExist} {
		var m cachedDelta
		m.selection.Store(&key)
		m.stored.Store(stored)

		if err := s.verifyStored(&m); err != want {
			t.Errorf("checking a delta with the file %v: %v; want %v", stored, err, want)
		}
	}
}
