package state

import (
	"bytes"
	"maps"
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

const (
	// minRankedRepoTags is the size from which the ranking of a repository is kept. A smaller one is scanned in
	// a millisecond.
	minRankedRepoTags = 1000
	// maxRankedTags limits the tags of each kind in a kept ranking. It answers queries for half as many, so that
	// the deletion of a few new tags causes no scan.
	maxRankedTags = 256
	// maxRankings limits the kept rankings to about 10 MB.
	maxRankings = 64
)

// tagRankings keeps the newest tags of large repositories equal to the database, which has no index by time.
// spaceTracker.mu guards it.
type tagRankings struct {
	byID map[rankingID]*tagRanking
	// scans has the repository of each running scan. A commit that changes its tags removes it, so that the
	// outdated result is not kept.
	scans map[*tagRanking]string
}

type rankingID struct {
	repo       string
	tiesAscend bool
}

func (t *tagRankings) isEmpty() bool { return len(t.byID)+len(t.scans) == 0 }

func (t *tagRankings) beginScan(repo string, r *tagRanking) {
	if t.scans == nil {
		t.scans = map[*tagRanking]string{}
	}
	t.scans[r] = repo
}

func (t *tagRankings) endScan(id rankingID, r *tagRanking, isWorthKeeping bool) {
	_, isCurrent := t.scans[r]
	delete(t.scans, r)
	if !isCurrent {
		return
	}

	delete(t.byID, id)
	if !isWorthKeeping {
		return
	}

	if t.byID == nil {
		t.byID = map[rankingID]*tagRanking{}
	}
	t.byID[id] = r
	if len(t.byID) > maxRankings { // the smallest repository is the cheapest to scan again
		delete(t.byID, slices.MinFunc(slices.Collect(maps.Keys(t.byID)), func(a, b rankingID) int {
			return t.byID[a].countTags().Tags - t.byID[b].countTags().Tags
		}))
	}
}

// followBatch applies the changes of tags in the indexed batch b, which db does not have yet.
func (t *tagRankings) followBatch(db *pebble.DB, b *pebble.Batch) error {
	changed := map[string]map[string]bool{} // tags by repository
	for writes := b.Reader(); ; {
		_, key, _, ok, err := writes.Next()
		switch {
		case err != nil:
			return err
		case !ok:
			return t.followTags(db, b, changed)
		case bytes.Equal(key, []byte{keyHistoryStart}): // the time of all tags without a stamp
			*t = tagRankings{}
			return nil
		case len(key) == 0 || key[0] != keyRepo:
			continue
		}

		name, rest, _ := bytes.Cut(key[1:], []byte{0})
		if len(rest) == 0 || rest[0] != kindManifestTag {
			continue
		}

		repo := string(name)
		if changed[repo] == nil {
			changed[repo] = map[string]bool{}
		}
		changed[repo][string(rest[1+rawDigestLen(rest[1:]):])] = true
	}
}

func (t *tagRankings) followTags(before, after pebble.Reader, changed map[string]map[string]bool) error {
	maps.DeleteFunc(t.scans, func(_ *tagRanking, repo string) bool { return changed[repo] != nil })

	for id, ranking := range t.byID {
		for tag := range changed[id.repo] {
			existed, err := get(before, repoKey(id.repo, kindTag, tag), nil)
			if err != nil {
				return err
			}
			if existed {
				ranking.remove(tag)
			}

			details, err := getTagDetails(after, id.repo, tag, ranking.historyStart)
			if err != nil {
				return err
			}
			if details.Name != "" {
				ranking.add(details)
			}
		}
	}
	return nil
}

func (r *tagRanking) remove(tag string) {
	kind := r.selectKind(tag)
	kind.count--
	kind.newest = slices.DeleteFunc(kind.newest, func(other TagDetails) bool { return other.Name == tag })
}

func (r *tagRanking) add(tag TagDetails) {
	kind := r.selectKind(tag.Name)
	hasAll := len(kind.newest) == kind.count
	kind.count++

	// A tag behind the last may also be behind tags that are not kept.
	if i, _ := slices.BinarySearchFunc(kind.newest, tag, r.compare); i < len(kind.newest) || hasAll {
		kind.newest = slices.Insert(kind.newest, i, tag)
		kind.newest = kind.newest[:min(len(kind.newest), maxRankedTags)]
	}
}
