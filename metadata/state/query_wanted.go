package state

import (
	"bytes"
	"cmp"
	"errors"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// This file answers which blobs some member must hold, and which may be deleted.

// Wanted lists up to n blobs that some member must hold, in key order after last. It costs two seeks
// per digest, however many keys the digest has.
func (s *State) Wanted(last digest.Digest, n int) (all []Want, err error) {
	db, err := s.acquireDB()
	if err != nil {
		return nil, err
	}
	defer s.mu.RUnlock()
	snap := db.NewSnapshot()
	defer snap.Close()
	return listWanted(snap, last, min(n, maxPageSize))
}

// listWanted implements Wanted on a reader that does not change, such as a snapshot.
func listWanted(at pebble.Reader, last digest.Digest, n int) (all []Want, err error) {
	from := []byte{keyDigest}
	if last != "" {
		d, ok := parseDigest(string(last))
		if !ok {
			return nil, oci.ErrDigestInvalid
		}
		from = prefixEnd(append(from, d...))
	}
	it, err := newPrefixIter(at, []byte{keyDigest})
	if err != nil {
		return nil, err
	}
	for ok := it.SeekGE(from); ok && len(all) < n && err == nil; {
		var w Want
		var is bool
		if w, is, ok, err = readNextWant(at, it); is {
			all = append(all, w)
		}
	}
	return all, errors.Join(err, it.Close())
}

// readNextWant returns the Want of the digest at the iterator, and advances to the next digest.
// wanted reports whether the blob is linked or is a manifest's body, and more whether another digest
// follows. It relies on the order of a digest's keys: 'l', 'm', 'p', 'x' (see keys.go).
func readNextWant(r pebble.Reader, it *pebble.Iterator) (w Want, wanted, more bool, err error) {
	key := it.Key()
	end := 1 + rawDigestLen(key[1:])
	if end == 1 || end == len(key) {
		return w, false, false, ErrRecord
	}
	d := rawDigest(key[1:end])
	w.Digest = formatDigest([]byte(d))
	// at reports whether the iterator is at a key of d with this kind.
	at := func(kind byte) bool { return more && bytes.HasPrefix(it.Key(), digestKey(d, kind, "")) }
	more = true
	if at(kindLink) {
		wanted, err = get(r, repoKey(string(key[end+1:]), kindLink, string(d)), func(v []byte) error {
			l, err := decodeLink(v)
			w.Size = l.size
			return err
		})
	}
	more = it.SeekGE(bodyBlobKey(d, ""))
	if at(kindBodyBlob) {
		v, readErr := it.ValueAndErr()
		l, decodeErr := decodeLink(v)
		if err = cmp.Or(err, readErr, decodeErr); err == nil {
			w.Size, wanted = l.size, true
		}
		more = it.SeekGE(lostKey(d))
	}
	if at(kindLost) {
		w.Lost = true
		more = it.Next()
	}
	return w, wanted, more, err
}

// BlobUse tells whether some member must hold a blob, and since when.
type BlobUse struct {
	IsWanted bool      // a repository links the blob, or stores a manifest's body in it
	IsLost   bool      // the blob is marked as lost
	LinkedAt time.Time // log time of the latest push to the first of these repositories by name
}

// BlobUses returns the use of each of ds. It reads one link per digest, however many there are.
func (s *State) BlobUses(ds []digest.Digest) ([]BlobUse, error) {
	db, err := s.acquireDB()
	if err != nil {
		return nil, err
	}
	defer s.mu.RUnlock()
	snap := db.NewSnapshot()
	defer snap.Close()
	it, err := newPrefixIter(snap, []byte{keyDigest})
	if err != nil {
		return nil, err
	}
	uses := make([]BlobUse, len(ds))
	for i := 0; i < len(ds) && err == nil; i++ {
		if d, ok := parseDigest(string(ds[i])); ok {
			uses[i], err = readBlobUse(snap, it, d)
		}
	}
	return uses, errors.Join(err, it.Close())
}

// readBlobUse implements BlobUses for one digest. The iterator must cover the keyDigest range of r.
func readBlobUse(r pebble.Reader, it *pebble.Iterator, d rawDigest) (use BlobUse, err error) {
	seek := func(prefix []byte) bool { return it.SeekGE(prefix) && bytes.HasPrefix(it.Key(), prefix) }
	decode := func(v []byte) error {
		l, err := decodeLink(v)
		use.IsWanted, use.LinkedAt = true, fromLogTime(l.lastUsed)
		return err
	}
	if links := linkIndexKey(d, ""); seek(links) {
		_, err = get(r, repoKey(string(it.Key()[len(links):]), kindLink, string(d)), decode)
	} else if it.Error() == nil && seek(bodyBlobKey(d, "")) {
		v, readErr := it.ValueAndErr()
		err = cmp.Or(readErr, decode(v))
	}
	use.IsLost = use.IsWanted && seek(lostKey(d))
	return use, cmp.Or(err, it.Error())
}

// Referenced reports for each digest whether a link or manifest in any repository references it.
func (s *State) Referenced(ds []digest.Digest) ([]bool, error) {
	db, err := s.acquireDB()
	if err != nil {
		return nil, err
	}
	defer s.mu.RUnlock()
	it, err := newPrefixIter(db, []byte{keyDigest})
	if err != nil {
		return nil, err
	}
	all := make([]bool, len(ds))
	for i, text := range ds {
		d, ok := parseDigest(string(text))
		if !ok {
			return nil, errors.Join(oci.ErrDigestInvalid, it.Close())
		}
		// Any key under the digest proves a reference: a lost mark never exists on its own.
		prefix := append([]byte{keyDigest}, d...)
		all[i] = it.SeekGE(prefix) && bytes.HasPrefix(it.Key(), prefix)
		if err := it.Error(); err != nil {
			return nil, errors.Join(err, it.Close())
		}
	}
	return all, it.Close()
}
