package state

import (
	"errors"

	"github.com/cockroachdb/pebble/v2"
)

// The helpers in this file read from any pebble.Reader: the database, a snapshot or a batch.

// get reports whether key exists and, if fn is not nil, calls it with the value. The value is valid
// only until fn returns.
func get(r pebble.Reader, key []byte, fn func(value []byte) error) (bool, error) {
	v, done, err := r.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	if fn != nil {
		err = fn(v)
	}
	return true, errors.Join(err, done.Close())
}

// scanPrefix calls fn for each key that starts with prefix, in order, until fn returns false. fn
// gets the key without the prefix, and the value; both are valid only until it returns.
func scanPrefix(r pebble.Reader, prefix []byte, fn func(rest, value []byte) (bool, error)) error {
	it, err := newPrefixIter(r, prefix)
	if err != nil {
		return err
	}
	for ok := it.First(); ok; ok = it.Next() {
		v, err := it.ValueAndErr()
		more := false
		if err == nil {
			more, err = fn(it.Key()[len(prefix):], v)
		}
		if err != nil {
			return errors.Join(err, it.Close())
		}
		if !more {
			break
		}
	}
	return it.Close() // Close also returns any iteration error
}

// newPrefixIter returns an iterator over the keys that start with prefix.
func newPrefixIter(r pebble.Reader, prefix []byte) (*pebble.Iterator, error) {
	o := new(pebble.IterOptions)
	if len(prefix) > 0 {
		o.LowerBound, o.UpperBound = prefix, prefixEnd(prefix)
	}
	return r.NewIter(o)
}

// hasKeyWithPrefix reports whether any key starts with prefix.
func hasKeyWithPrefix(r pebble.Reader, prefix []byte) (bool, error) {
	found := false
	err := scanPrefix(r, prefix, func(_, _ []byte) (bool, error) {
		found = true
		return false, nil
	})
	return found, err
}
