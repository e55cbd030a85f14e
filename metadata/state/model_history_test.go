package state

import (
	"slices"

	"github.com/opencontainers/go-digest"
	"pgregory.net/rapid"
)

// The part of the model that is about the history.

// modelMark is when a tag was set, and by whom.
type modelMark struct {
	at int64
	by string
}

// set makes a tag name a manifest.
func (m *model) set(repo, tag, d, actor string) {
	at := [2]string{repo, tag}
	if old := m.tags[at]; old != d {
		m.recordChange(TagSet, actor, repo, d, old, tag)
	}
	m.tags[at] = d
	delete(m.marks, at)
	if m.level() >= LevelHistory {
		m.marks[at] = modelMark{m.now, actor}
	}
}

// recordChange adds a change to the history.
func (m *model) recordChange(kind ChangeKind, actor, repo, now, before string, tags ...string) {
	if m.level() < LevelHistory {
		return
	}
	c := NameChange{
		Number: uint64(len(m.history) + 1), Kind: kind, Time: fromLogTime(m.now), By: actor, Repository: repo,
		Digest: digest.Digest(now), Before: digest.Digest(before), Tags: tags,
	}
	if kind == ManifestDeleted {
		c.Tagged = len(tags)
	}
	m.history = append(m.history, c)
}

// tagsOn lists the tags of a manifest.
func (m *model) tagsOn(at [2]string) (tags []string) {
	for k, d := range m.tags {
		if k[0] == at[0] && d == at[1] {
			tags = append(tags, k[1])
		}
	}
	slices.Sort(tags)
	return tags
}

// agreeHistory compares the history, and what is known of each tag.
func (m *model) agreeHistory(t *rapid.T, s *State) {
	got, _, err := s.History(t.Context(), 0, -1, nil)
	slices.Reverse(got)
	same := func(a, b NameChange) bool {
		tags := slices.Equal(a.Tags, b.Tags)
		a.Tags, b.Tags = nil, nil
		return tags && a.Time.Equal(b.Time) && a.Number == b.Number && a.Kind == b.Kind && a.By == b.By &&
			a.Repository == b.Repository && a.Digest == b.Digest && a.Before == b.Before && a.Tagged == b.Tagged && a.IsCopy == b.IsCopy
	}
	if err != nil || !slices.EqualFunc(got, m.history, same) {
		t.Fatalf("history %+v %v, want %+v", got, err, m.history)
	}
	for _, repo := range modelRepos {
		all, _, err := s.TagDetails(repo, Page{N: -1})
		if err != nil {
			t.Fatal(err)
		}
		for _, tag := range all {
			at := [2]string{repo, tag.Name}
			want, known := m.marks[at]
			if !known {
				want.at = m.marked
			}
			if string(tag.Digest) != m.tags[at] || !tag.Set.Equal(fromLogTime(want.at)) || tag.By != want.by {
				t.Fatalf("tag %v: %+v, want %+v", at, tag, want)
			}
		}
	}
}
