package state

import (
	"bytes"
	"cmp"
	"errors"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// This file answers which blobs some member must hold, and which may be deleted.

// Wanted lists up to n blobs that some member must hold, in key order after last. Each size costs a
// random read.
func (s *State) Wanted(last digest.Digest, n int) (all []Want, err error) {
	return s.readWanted(last, n, true)
}

// WantedUnsized is like Wanted, but every Size is -1. It reads sequentially, so it suits scans of all
// blobs. BlobUses has the sizes.
func (s *State) WantedUnsized(last digest.Digest, n int) ([]Want, error) {
	return s.readWanted(last, n, false)
}

func (s *State) readWanted(last digest.Digest, n int, withSizes bool) ([]Want, error) {
	db, err := s.acquireDB()
	if err != nil {
		return nil, err
	}
	defer s.mu.RUnlock()
	snap := db.NewSnapshot()
	defer snap.Close()
	return listWanted(snap, last, min(n, maxPageSize), withSizes)
}

// listWanted returns up to n blobs that the mesh must store, in digest order after last. The reader must not
// change meanwhile.
func listWanted(at pebble.Reader, last digest.Digest, n int, withSizes bool) (all []Want, err error) {
	from := []byte{keyDigest}
	if last != "" {
		d, ok := parseDigest(string(last))
		if !ok {
			return nil, oci.ErrDigestInvalid
		}
		from = prefixEnd(append(from, d...))
	}
	c, err := newDigestCursor(at, from)
	if err != nil {
		return nil, err
	}
	for len(all) < n && err == nil && c.nextDigest() {
		var w Want
		var isWanted bool
		if w, isWanted, err = readWant(at, c, withSizes); isWanted {
			all = append(all, w)
		}
	}
	return all, errors.Join(err, c.close())
}

// readWant returns the Want of the cursor's digest. isWanted reports whether the blob is linked or is
// a manifest's body. It relies on the order of a digest's keys: 'l', 'm', 'p', 'x' (see keys.go).
func readWant(r pebble.Reader, c *digestCursor, withSize bool) (w Want, isWanted bool, err error) {
	size := int64(-1)
	decodeSize := func(v []byte) error {
		l, err := decodeLink(v)
		size = l.size
		return err
	}
	isWanted = c.seekKind(kindLink, "")
	if isWanted && withSize {
		isWanted, err = get(r, repoKey(string(c.rest()), kindLink, string(c.digest())), decodeSize)
	}
	if err == nil && c.seekKind(kindBodyBlob, "") {
		isWanted = true
		if withSize {
			v, readErr := c.it.ValueAndErr()
			err = cmp.Or(readErr, decodeSize(v))
		}
	}
	if !isWanted || err != nil {
		return w, false, err
	}
	return Want{Digest: formatDigest(c.digest()), Size: size, Lost: c.seekKind(kindLost, "")}, true, nil
}

// BlobUse tells whether some member must hold a blob, and since when.
type BlobUse struct {
	IsWanted bool      // a repository links the blob, or stores a manifest's body in it
	IsLost   bool      // the blob is marked as lost
	Size     int64     // in bytes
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

// readBlobUse returns whether the mesh must store blob d and, if so, its size, the last use of one link,
// and whether it is lost. The iterator must cover the keyDigest range of r.
func readBlobUse(r pebble.Reader, it *pebble.Iterator, d rawDigest) (use BlobUse, err error) {
	seek := func(prefix []byte) bool { return it.SeekGE(prefix) && bytes.HasPrefix(it.Key(), prefix) }
	decode := func(v []byte) error {
		l, err := decodeLink(v)
		use.IsWanted, use.Size, use.LinkedAt = true, l.size, fromLogTime(l.lastUsed)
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
