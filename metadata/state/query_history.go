package state

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// maxSummaryTags is the number of tags after which a page of summaries ends early.
const maxSummaryTags = 200_000

// readHistoryStart returns the log time assumed for tags that have no stamp. It is 0 below level 6.
func readHistoryStart(r pebble.Reader) (since int64, err error) {
	_, err = get(r, []byte{keyHistoryStart}, func(v []byte) (err error) {
		since, err = decodeTime(v)
		return err
	})
	return since, err
}

// decodeTagDetails builds the details of a tag from its encoded stamp. If value is empty, the tag
// counts as set at log time since.
func decodeTagDetails(tag string, d, value []byte, since int64) (t TagDetails, err error) {
	m := tagStamp{at: since}
	if len(value) > 0 {
		m, err = decodeTagStamp(value)
	}
	return TagDetails{Name: tag, Digest: formatDigest(d), Set: fromLogTime(m.at), By: m.by}, err
}

// fromLogTime converts Unix nanoseconds to a time. 0 means "unset" and becomes the zero time.
func fromLogTime(at int64) time.Time {
	if at == 0 {
		return time.Time{}
	}
	return time.Unix(0, at)
}

// TagDetails lists the tags of a repository in byte order, with their details.
func (s *State) TagDetails(repo string, p Page) (items []TagDetails, more bool, err error) {
	items, n := []TagDetails{}, pageLimit(p)
	if n == 0 {
		return items, false, nil
	}
	db, err := s.acquireDB()
	if err != nil {
		return nil, false, err
	}
	defer s.mu.RUnlock()
	snap := db.NewSnapshot() // read each tag and its stamp consistently
	defer snap.Close()
	since, err := readHistoryStart(snap)
	if err != nil {
		return nil, false, fmt.Errorf("list tags: %w", err)
	}
	prefix := repoKey(repo, kindTag)
	it, err := newPrefixIter(snap, prefix)
	if err != nil {
		return nil, false, fmt.Errorf("list tags: %w", err)
	}
	from := prefix
	if p.Last != "" {
		from = append(append(bytes.Clone(prefix), p.Last...), 0)
	}
	for ok := it.SeekGE(from); ok && err == nil; ok = it.Next() {
		more = len(items) == n
		if more {
			break
		}
		var d []byte
		if d, err = it.ValueAndErr(); err != nil {
			break
		}
		tag := string(it.Key()[len(prefix):])
		_, err = get(snap, repoKey(repo, kindManifestTag, string(d), tag), func(v []byte) error {
			one, err := decodeTagDetails(tag, d, v, since)
			items = append(items, one)
			return err
		})
	}
	if err := errors.Join(err, it.Close()); err != nil {
		return nil, false, fmt.Errorf("list tags: %w", err)
	}
	return items, more, nil
}

// Summaries is like Repositories, but adds each repository's tag count and newest tag. A page ends
// early after maxSummaryTags tags.
func (s *State) Summaries(ctx context.Context, p Page, visible func(repo string) bool) (items []RepositorySummary, more bool, err error) {
	names, more, err := s.Repositories(ctx, p, visible)
	if err != nil {
		return nil, false, err
	}
	db, err := s.acquireDB()
	if err != nil {
		return nil, false, err
	}
	defer s.mu.RUnlock()
	snap := db.NewSnapshot()
	defer snap.Close()
	since, err := readHistoryStart(snap)
	if err != nil {
		return nil, false, fmt.Errorf("list repositories: %w", err)
	}
	it, err := newPrefixIter(snap, []byte{keyRepo})
	if err != nil {
		return nil, false, fmt.Errorf("list repositories: %w", err)
	}
	items = make([]RepositorySummary, 0, len(names))
	tagsScanned := 0
	for _, name := range names {
		if tagsScanned > maxSummaryTags {
			more = true
			break
		}
		var one RepositorySummary
		one, err = summarizeSmallRepo(it, name, since)
		if err == nil && one.Tags == minRankedRepoTags {
			one, err = s.summarizeLargeRepo(ctx, db, name)
		}
		if err = cmp.Or(err, context.Cause(ctx)); err != nil {
			break
		}
		tagsScanned += one.Tags
		items = append(items, one)
	}
	if err := errors.Join(err, it.Close()); err != nil {
		return nil, false, fmt.Errorf("list repositories: %w", err)
	}
	return items, more, nil
}

// summarizeLargeRepo is summarizeSmallRepo from the ranking of the repository's tags.
func (s *State) summarizeLargeRepo(ctx context.Context, db *pebble.DB, repo string) (RepositorySummary, error) {
	newest, counts, err := s.readNewestTags(ctx, db, repo, TagQuery{N: 1})
	if err == nil && len(newest) == 0 {
		newest, counts, err = s.readNewestTags(ctx, db, repo, TagQuery{N: 1, WithAttachments: true})
	}

	summary := RepositorySummary{Name: repo, Tags: counts.Tags, AttachmentTags: counts.AttachmentTags}
	if len(newest) > 0 {
		summary.Newest = newest[0]
	}
	return summary, err
}

// summarizeSmallRepo counts the tags of repo and finds the newest; on a tie, the last by name wins. It gives up
// at minRankedRepoTags. The iterator must cover the keyRepo range.
func summarizeSmallRepo(it *pebble.Iterator, repo string, since int64) (s RepositorySummary, err error) {
	s.Name = repo
	prefix := repoKey(repo, kindManifestTag)
	newest := int64(math.MinInt64)
	var key, value []byte
	for ok := it.SeekGE(prefix); ok && bytes.HasPrefix(it.Key(), prefix); ok = it.Next() {
		v, err := it.ValueAndErr()
		if err != nil {
			return s, err
		}
		at := since
		if len(v) > 0 {
			if at, err = decodeTime(v); err != nil {
				return s, err
			}
		}
		rest := it.Key()[len(prefix):]
		n := rawDigestLen(rest)
		if n == 0 {
			return s, ErrRecord
		}
		if bytes.HasPrefix(rest[n:], []byte("sha")) && oci.AttachedTo(string(rest[n:])) != "" {
			s.AttachmentTags++
			at -= math.MaxInt64 // ranks it below every other tag, and keeps the order among attachments
		}
		if at > newest || (at == newest && bytes.Compare(rest[n:], key[rawDigestLen(key):]) > 0) {
			newest = at
			key = append(key[:0], rest...)
			value = append(value[:0], v...)
		}
		s.Tags++
		if s.Tags == minRankedRepoTags {
			return s, nil
		}
	}
	if s.Tags > 0 {
		n := rawDigestLen(key)
		s.Newest, err = decodeTagDetails(string(key[n:]), key[:n], value, since)
	}
	return s, errors.Join(err, it.Error())
}

// History lists the changes that match accepts, newest first. It returns at most n changes with
// numbers below before. A before of 0 starts at the newest change, and a negative n selects the
// default page size.
func (s *State) History(ctx context.Context, before uint64, n int, match func(repo string, tags []string) bool) (items []NameChange, more bool, err error) {
	items, n = []NameChange{}, pageLimit(Page{N: n})
	if n == 0 {
		return items, false, nil
	}
	db, err := s.acquireDB()
	if err != nil {
		return nil, false, err
	}
	defer s.mu.RUnlock()
	it, err := newPrefixIter(db, []byte{keyChange})
	if err != nil {
		return nil, false, fmt.Errorf("read history: %w", err)
	}
	from := prefixEnd([]byte{keyChange})
	if before > 0 {
		from = changeKey(before)
	}
	for ok := it.SeekLT(from); ok && !more; ok = it.Prev() {
		var one changeRecord
		var number uint64
		if number, one, err = decodeChangeAt(it); err != nil {
			break
		}
		if err = ctx.Err(); err != nil {
			break
		}
		if match != nil && !match(one.repo, one.tags) {
			continue
		}
		more = len(items) == n
		if !more {
			one.tags = one.tags[:min(len(one.tags), maxTagsPerChange)]
			items = append(items, one.toNameChange(number))
		}
	}
	if err := errors.Join(err, it.Close()); err != nil {
		return nil, false, fmt.Errorf("read history: %w", err)
	}
	return items, more, nil
}

// decodeChangeAt decodes the history record at the iterator's position.
func decodeChangeAt(it *pebble.Iterator) (number uint64, c changeRecord, err error) {
	if number, err = parseChangeNumber(it.Key()[1:]); err != nil {
		return number, c, err
	}
	v, err := it.ValueAndErr()
	if err == nil {
		c, err = decodeChange(v)
	}
	return number, c, err
}

// toNameChange converts c to its exported form. This costs more than decoding the record, so filter
// first.
func (c changeRecord) toNameChange(number uint64) NameChange {
	return NameChange{
		Number: number, Kind: c.kind, Time: fromLogTime(c.at), By: c.by, Repository: c.repo,
		Digest: formatDigest([]byte(c.current)), Before: formatDigest([]byte(c.previous)), Tags: c.tags, Tagged: c.tagCount,
		IsCopy: c.isCopy,
	}
}
