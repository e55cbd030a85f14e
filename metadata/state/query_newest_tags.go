package state

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// TagQuery selects tags of a repository, most recently set first.
type TagQuery struct {
	After           TagDetails // name and time of the last tag of the previous page; zero for the first page
	N               int        // the most tags to return
	Contains        string     // what a tag's name must contain, in either case
	WithAttachments bool       // also list tags such as sha256-HEX.sig
	TiesAscend      bool       // tags of the same time are in ascending order of name, and otherwise in descending order
}

// TagCounts are the numbers of tags that match TagQuery.Contains, on all pages.
type TagCounts struct {
	Tags           int
	AttachmentTags int // those of Tags that attach a manifest to another
}

// NewestTags returns one page of tags, and whether more follow. The first page of a large repository comes from
// memory, unless it is long or filtered by name. Any other page costs a scan of the repository's tags.
func (s *State) NewestTags(ctx context.Context, repo string, q TagQuery) (items []TagDetails, more bool, _ TagCounts, _ error) {
	db, err := s.acquireDB()
	if err != nil {
		return nil, false, TagCounts{}, err
	}
	defer s.mu.RUnlock()

	n := pageLimit(Page{N: q.N})
	q.N = n + 1
	items, counts, err := s.readNewestTags(ctx, db, repo, q)
	if err != nil {
		return nil, false, TagCounts{}, fmt.Errorf("list newest tags: %w", err)
	}
	return items[:min(n, len(items))], len(items) > n, counts, nil
}

// readNewestTags answers q from the kept ranking of repo, or from a scan. It keeps the ranking of a large repository.
func (s *State) readNewestTags(ctx context.Context, db *pebble.DB, repo string, q TagQuery) ([]TagDetails, TagCounts, error) {
	rankings := &s.space.rankings
	id := rankingID{repo, q.TiesAscend}
	isKeepable := q.After.Name == "" && q.Contains == "" && q.N <= maxRankedTags/2

	// No commit comes between the snapshot and the registration of the scan.
	s.space.mu.Lock()
	if kept := rankings.byID[id]; isKeepable && kept != nil && kept.canAnswer(q) {
		defer s.space.mu.Unlock()
		return kept.listNewest(q), kept.countTags(), nil
	}
	ranking := &tagRanking{tiesAscend: q.TiesAscend}
	if isKeepable {
		rankings.beginScan(repo, ranking)
	}
	snap := db.NewSnapshot()
	s.space.mu.Unlock()
	defer snap.Close()

	scan := q
	scan.N = max(q.N, maxRankedTags)
	err := ranking.scan(ctx, snap, repo, scan)

	s.space.mu.Lock()
	defer s.space.mu.Unlock()
	items := ranking.listNewest(q)
	counts := ranking.countTags()
	if isKeepable {
		rankings.endScan(id, ranking, err == nil && counts.Tags >= minRankedRepoTags)
	}
	return items, counts, err
}

// tagRanking has the newest tags of a repository, and the numbers of all.
type tagRanking struct {
	tiesAscend   bool
	historyStart int64

	// Attachments are ranked apart, because most lists omit them, and they may be all of the newest tags.
	own, attachments rankedTags
}

type rankedTags struct {
	newest []TagDetails // sorted; every tag that is missing here sorts behind the last
	count  int
}

func (r *tagRanking) compare(a, b TagDetails) int {
	if r.tiesAscend {
		return cmp.Or(b.Set.Compare(a.Set), cmp.Compare(a.Name, b.Name))
	}
	return compareNewestFirst(a, b)
}

func compareNewestFirst(a, b TagDetails) int {
	return cmp.Or(b.Set.Compare(a.Set), cmp.Compare(b.Name, a.Name))
}

func (r *tagRanking) selectKind(tag string) *rankedTags {
	if oci.AttachedTo(tag) != "" {
		return &r.attachments
	}
	return &r.own
}

func (r *tagRanking) countTags() TagCounts {
	return TagCounts{Tags: r.own.count + r.attachments.count, AttachmentTags: r.attachments.count}
}

// canAnswer reports whether deletions have left enough of the newest tags for q.
func (r *tagRanking) canAnswer(q TagQuery) bool {
	hasEnough := func(kind rankedTags) bool { return len(kind.newest) >= min(q.N, kind.count) }
	return hasEnough(r.own) && hasEnough(r.attachments)
}

func (r *tagRanking) listNewest(q TagQuery) []TagDetails {
	tags := slices.Clone(r.own.newest[:min(q.N, len(r.own.newest))])
	if q.WithAttachments {
		tags = append(tags, r.attachments.newest[:min(q.N, len(r.attachments.newest))]...)
		slices.SortFunc(tags, r.compare)
	}
	return tags[:min(q.N, len(tags))]
}

// scan fills r with q.N tags of each kind. It reads the tags in sequence, and holds at most twice as many.
func (r *tagRanking) scan(ctx context.Context, reader pebble.Reader, repo string, q TagQuery) (err error) {
	if r.historyStart, err = readHistoryStart(reader); err != nil {
		return err
	}

	sortAndTruncate := func(kind *rankedTags) {
		slices.SortFunc(kind.newest, r.compare)
		kind.newest = slices.Delete(kind.newest, min(q.N, len(kind.newest)), len(kind.newest))
	}
	isTruncated := map[*rankedTags]bool{}
	wanted := strings.ToLower(q.Contains)

	err = scanPrefix(reader, repoKey(repo, kindManifestTag), func(rest, stamp []byte) (_ bool, err error) {
		size := rawDigestLen(rest)
		if size == 0 {
			return false, ErrRecord
		}

		name := string(rest[size:])
		if wanted != "" && !strings.Contains(strings.ToLower(name), wanted) {
			return true, nil
		}
		kind := r.selectKind(name)
		kind.count++

		at := r.historyStart
		if len(stamp) > 0 {
			at, err = decodeTime(stamp)
		}
		tag := TagDetails{Name: name, Set: fromLogTime(at)}
		isOnEarlierPage := q.After.Name != "" && r.compare(tag, q.After) <= 0
		isOnLaterPage := isTruncated[kind] && r.compare(tag, kind.newest[q.N-1]) > 0
		if err != nil || isOnEarlierPage || isOnLaterPage {
			return true, cmp.Or(err, ctx.Err())
		}

		tag, err = decodeTagDetails(name, rest[:size], stamp, r.historyStart)
		kind.newest = append(kind.newest, tag)
		if len(kind.newest) == 2*q.N {
			sortAndTruncate(kind)
			isTruncated[kind] = true
		}
		return true, err
	})

	sortAndTruncate(&r.own)
	sortAndTruncate(&r.attachments)
	return err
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
	if err == nil {
		t, err = getTagDetails(snap, repo, tag, since)
	}
	if err != nil {
		return t, fmt.Errorf("read tag: %w", err)
	}
	return t, nil
}

// getTagDetails returns the zero value if the tag does not exist. since is the start of the history.
func getTagDetails(r pebble.Reader, repo, tag string, since int64) (t TagDetails, _ error) {
	_, err := get(r, repoKey(repo, kindTag, tag), func(d []byte) error {
		_, err := get(r, repoKey(repo, kindManifestTag, string(d), tag), func(v []byte) (err error) {
			t, err = decodeTagDetails(tag, d, v, since)
			return err
		})
		return err
	})
	return t, err
}
