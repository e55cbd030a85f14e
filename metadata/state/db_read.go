package state

import (
	"errors"
	"slices"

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
	if err := visitKeys(it, prefix, fn); err != nil {
		return errors.Join(err, it.Close())
	}
	return it.Close() // Close also returns any iteration error
}

// rescanPrefix is scanPrefix with an existing iterator, which costs a fraction of a new one. It does not
// see what was written after the iterator was made.
func rescanPrefix(it *pebble.Iterator, prefix []byte, fn func(rest, value []byte) (bool, error)) error {
	it.SetBounds(prefix, prefixEnd(prefix))
	return errors.Join(visitKeys(it, prefix, fn), it.Error())
}

func visitKeys(it *pebble.Iterator, prefix []byte, fn func(rest, value []byte) (bool, error)) error {
	for ok := it.First(); ok; ok = it.Next() {
		v, err := it.ValueAndErr()
		if err != nil {
			return err
		}
		if more, err := fn(it.Key()[len(prefix):], v); !more || err != nil {
			return err
		}
	}
	return nil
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

// hasKeyAfter reports whether any key starts with prefix and has a remainder greater than rest. Code that
// deletes many keys of one prefix should call it before searching from the start of the prefix. Such a search
// steps over every deleted key until a compaction drops it, so repeating it takes quadratic time.
func hasKeyAfter(r pebble.Reader, prefix []byte, rest string) (bool, error) {
	from := append(append(slices.Clip(prefix), rest...), 0)
	it, err := r.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: prefixEnd(prefix)})
	if err != nil {
		return false, err
	}
	found := it.First()
	return found, it.Close()
}
