package state

import (
	"bytes"
	"errors"
	"strings"

	"github.com/cockroachdb/pebble/v2"
)

// repoEntry is a repository record whose key ends in a digest. key and value are valid only until
// the iteration advances.
type repoEntry struct {
	key    []byte
	repo   string
	kind   byte
	digest rawDigest
	value  []byte
}

// walkRepos calls fn for the records of the given kinds in all repositories, starting at the key
// from, until fn returns false. kinds must be sorted, and their keys must end in a digest. Other
// kinds are skipped with seeks.
func walkRepos(r pebble.Reader, from []byte, kinds string, fn func(repoEntry) (bool, error)) error {
	it, err := newPrefixIter(r, []byte{keyRepo})
	if err != nil {
		return err
	}
	var e repoEntry
	for ok := it.SeekGE(from); ok; {
		e.key = it.Key()
		repo, rest, found := bytes.Cut(e.key[1:], []byte{0})
		if !found || len(rest) == 0 {
			err = ErrRecord
			break
		}
		if e.repo != string(repo) {
			e.repo = string(repo)
		}
		e.kind = rest[0]
		if strings.IndexByte(kinds, e.kind) < 0 {
			ok = it.SeekGE(nextKindKey(e.repo, e.kind, kinds))
			continue
		}
		e.digest = rawDigest(rest[1:])
		e.value, err = it.ValueAndErr()
		if err == nil && (len(e.digest) == 0 || rawDigestLen(rest[1:]) != len(e.digest)) {
			err = ErrRecord
		}
		more := false
		if err == nil {
			more, err = fn(e)
		}
		if !more || err != nil {
			break
		}
		ok = it.Next()
	}
	return errors.Join(err, it.Close())
}

// nextKindKey returns the key to seek to after kind: the next of kinds in repo, or else the next
// repository.
func nextKindKey(repo string, kind byte, kinds string) []byte {
	for _, k := range []byte(kinds) {
		if k > kind {
			return repoKey(repo, k)
		}
	}
	return prefixEnd(repoPrefix(repo))
}
