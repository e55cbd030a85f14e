package state

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// NewestTags lists the tags of repo that match accepts, most recently set first; ties are in
// descending order of name. It returns at most n tags that sort behind after, whose zero value
// selects the first page. It scans every tag, and total counts all matches.
func (s *State) NewestTags(ctx context.Context, repo string, after TagDetails, n int, match func(tag string) bool) (items []TagDetails, total int, err error) {
	n = pageLimit(Page{N: n})
	db, err := s.acquireDB()
	if err != nil {
		return nil, 0, err
	}
	defer s.mu.RUnlock()
	since, err := readHistoryStart(db)
	if err != nil {
		return nil, 0, fmt.Errorf("list newest tags: %w", err)
	}
	prefix := repoKey(repo, kindManifestTag)
	it, err := newPrefixIter(db, prefix)
	if err != nil {
		return nil, 0, fmt.Errorf("list newest tags: %w", err)
	}
	// items is sorted and truncated whenever it exceeds 2n. From then on, tags older than its last
	// element cannot be on the page and are skipped.
	var oldest time.Time
	sortAndTruncate := func() {
		slices.SortFunc(items, compareNewestFirst)
		if len(items) >= n {
			items = items[:n]
			if n > 0 {
				oldest = items[n-1].Set
			}
		}
	}
	for ok := it.First(); ok && err == nil; ok = it.Next() {
		var value []byte
		if value, err = it.ValueAndErr(); err != nil {
			break
		}
		rest := it.Key()[len(prefix):]
		size := rawDigestLen(rest)
		if size == 0 {
			err = ErrRecord
			break
		}
		tag := string(rest[size:])
		if !match(tag) {
			continue
		}
		total++
		if total%1000 == 0 && ctx.Err() != nil {
			err = context.Cause(ctx)
			break
		}
		at := since
		if len(value) > 0 {
			at, err = decodeTime(value)
		}
		one := TagDetails{Name: tag, Set: fromLogTime(at)}
		if err != nil || one.Set.Before(oldest) || (after.Name != "" && compareNewestFirst(after, one) >= 0) {
			continue
		}
		if one, err = decodeTagDetails(tag, bytes.Clone(rest[:size]), value, since); err != nil {
			break
		}
		items = append(items, one)
		if len(items) >= 2*n+1 {
			sortAndTruncate()
		}
	}
	if err := errors.Join(err, it.Close()); err != nil {
		return nil, 0, fmt.Errorf("list newest tags: %w", err)
	}
	sortAndTruncate()
	return items, total, nil
}

// TagNamed returns the details of a tag, or the zero value if it does not exist.
func (s *State) TagNamed(repo, tag string) (t TagDetails, err error) {
	db, err := s.acquireDB()
	if err != nil {
		return t, err
	}
	defer s.mu.RUnlock()
	snap := db.NewSnapshot() // read the tag and its stamp consistently
	defer snap.Close()
	since, err := readHistoryStart(snap)
	if err != nil {
		return t, fmt.Errorf("read tag: %w", err)
	}
	_, err = get(snap, repoKey(repo, kindTag, tag), func(d []byte) error {
		_, err := get(snap, repoKey(repo, kindManifestTag, string(d), tag), func(v []byte) (err error) {
			t, err = decodeTagDetails(tag, d, v, since)
			return err
		})
		return err
	})
	if err != nil {
		return t, fmt.Errorf("read tag: %w", err)
	}
	return t, nil
}

func compareNewestFirst(a, b TagDetails) int {
	return cmp.Or(b.Set.Compare(a.Set), cmp.Compare(b.Name, a.Name))
}
