package state

import (
	"bytes"
	"errors"

	"github.com/cockroachdb/pebble/v2"
)

// digestCursor reads the index by digest from front to back. All keys of a digest are adjacent, so a
// scan reads each block of the index once. A read by repository for each digest would instead miss
// the block cache nearly every time, once the state has outgrown it.
type digestCursor struct {
	it      *pebble.Iterator
	isValid bool   // it is at a key
	prefix  []byte // keyDigest and the current digest
	scratch []byte // the key that seekKind looks for
	err     error
}

// maxStepsBeforeSeek is how many keys a digestCursor steps over before it seeks. A step is cheaper,
// but a base layer has a key for each of its images.
const maxStepsBeforeSeek = 4

// newDigestCursor returns a cursor whose first call of nextDigest moves to the first key at or after
// from. The caller must close it.
func newDigestCursor(r pebble.Reader, from []byte) (*digestCursor, error) {
	it, err := newPrefixIter(r, []byte{keyDigest})
	if err != nil {
		return nil, err
	}
	return &digestCursor{it: it, isValid: it.SeekGE(from)}, nil
}

// nextDigest skips the remaining keys of the current digest, and reports whether another follows.
func (c *digestCursor) nextDigest() bool {
	if len(c.prefix) > 0 {
		c.seekKind(0xff, "") // sorts after every kind
	}
	if !c.isValid || c.err != nil {
		return false
	}
	key := c.it.Key()
	end := 1 + rawDigestLen(key[1:])
	if end == 1 || end == len(key) {
		c.err = ErrRecord
		return false
	}
	c.prefix = append(c.prefix[:0], key[:end]...)
	return true
}

// digest returns the current rawDigest. It is valid until nextDigest.
func (c *digestCursor) digest() []byte { return c.prefix[1:] }

// seekKind moves forward to the first key of the current digest that has the given kind and whose remainder
// begins with rest. It reports whether such a key exists. It never moves back.
func (c *digestCursor) seekKind(kind byte, rest string) bool {
	c.scratch = append(append(append(c.scratch[:0], c.prefix...), kind), rest...)
	for steps := 0; c.isValid && bytes.Compare(c.it.Key(), c.scratch) < 0; steps++ {
		if steps < maxStepsBeforeSeek {
			c.isValid = c.it.Next()
		} else {
			c.isValid = c.it.SeekGE(c.scratch)
		}
	}
	return c.isValid && bytes.HasPrefix(c.it.Key(), c.scratch)
}

// rest returns what follows the kind in the key that seekKind has found. It is valid until the cursor
// moves.
func (c *digestCursor) rest() []byte { return c.it.Key()[len(c.prefix)+1:] }

// step moves to the next key.
func (c *digestCursor) step() { c.isValid = c.it.Next() }

// close returns the first error of the scan.
func (c *digestCursor) close() error { return errors.Join(c.err, c.it.Close()) }
