package mirror

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/work"
)

// maxMarks is the capacity of a markSet. Settings of all kinds share 10,000 rows.
const maxMarks = 2000

// markSet is a set of repositories or tags, stored as settings, so that all nodes know it and it
// outlasts restarts. A full set drops its oldest entry.
type markSet struct {
	table  settings.Table[mark]
	cache  settings.Cache[map[reference]bool]
	added  work.Cache[reference, struct{}] // the entries that this node has recently added
	writes work.Tasks[reference]
}

// mark is a stored entry of a markSet.
type mark struct {
	Repo string `json:"repo"`
	Tag  string `json:"tag,omitempty"`
}

func newMarkSet(prefix, noun string) *markSet {
	return &markSet{table: settings.Table[mark]{Prefix: prefix, Noun: noun, Max: maxMarks}}
}

// load returns the set from this node's replica. Callers must not modify it.
func (s *markSet) load(store settings.Store) (map[reference]bool, error) {
	return s.cache.Get(store.Version, func() (map[reference]bool, error) {
		rows, err := s.table.Rows(store)
		marked := make(map[reference]bool, len(rows))
		for _, row := range rows {
			marked[reference{row.Value.Repo, row.Value.Tag}] = true
		}
		return marked, err
	})
}

// has reports whether key is in the set. A set that cannot be read is empty.
func (s *markSet) has(m *Mirror, key reference) bool {
	marked, _ := s.load(m.settings)
	return marked[key]
}

// set adds or removes key in the background, unless the set is already so.
func (s *markSet) set(ctx context.Context, m *Mirror, key reference, isMarked bool) {
	marked, _ := s.load(m.settings) // a set that cannot be read is empty
	if marked[key] == isMarked {
		return
	}
	// An entry that a full set has dropped is not added again soon. Each addition would drop another,
	// and the writes would never end.
	if isMarked {
		if _, wasAdded := s.added.Get(key); wasAdded && len(marked) >= maxMarks {
			return
		}
		s.added.Put(key, struct{}{}, 24*time.Hour)
	}
	s.writes.TryStart(ctx, m.background, key, func(ctx context.Context) {
		m.retryAndLog(ctx, "a fact about an upstream cannot be stored", func() error {
			_, err := settings.Update(ctx, m.settings, "", func(p *settings.Plan) error { return s.stage(p, key, isMarked) })
			return err
		}, "kind", s.table.Noun, "repository", key.repo)
	})
}

func (s *markSet) stage(p *settings.Plan, key reference, isMarked bool) error {
	id := digest.FromString(key.repo + ":" + key.name).Encoded() // names can be longer than a key
	if !isMarked {
		return s.table.Delete(p, id)
	}
	rows, err := s.table.Rows(p)
	if err == nil && len(rows) >= s.table.Max {
		oldest := slices.MinFunc(rows, func(a, b settings.Row[mark]) int { return cmp.Compare(a.Revision, b.Revision) })
		err = s.table.Delete(p, oldest.ID)
	}
	if err != nil {
		return err
	}
	return s.table.Put(p, id, mark{key.repo, key.name})
}
