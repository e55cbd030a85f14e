package state

import (
	"maps"
	"slices"

	"pgregory.net/rapid"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// The part of the model that is about site records. They use the keys of the model's settings, which
// shows that the two kinds are apart.

// changeSites applies all changes whose required record existed before the entry, or none.
func (m *model) changeSites(op *wire.Sites) *oci.Error {
	if len(op.Changes) == 0 {
		return oci.ErrDenied
	}
	next := maps.Clone(m.sites)
	for _, c := range op.Changes {
		_, hasRequired := m.sites[c.Requires]
		switch {
		case c.Requires != "" && !hasRequired:
		case c.Revision != nil && *c.Revision != m.sites[c.Key].Revision:
			return oci.ErrConflict
		case c.Value == nil:
			delete(next, c.Key)
		default:
			next[c.Key] = Setting{c.Key, c.Value, m.index}
		}
	}
	m.sites = next
	return nil
}

func (m *model) agreeSites(t *rapid.T, s *State) {
	var want []Setting
	for _, key := range slices.Sorted(maps.Keys(m.sites)) {
		want = append(want, m.sites[key])
	}
	isSame := func(a, b Setting) bool {
		return a.Key == b.Key && string(a.Value) == string(b.Value) && a.Revision == b.Revision
	}
	for _, keys := range [][]string{nil, modelSettings} {
		if got, err := s.SiteRecords(keys); err != nil || !slices.EqualFunc(got, want, isSame) {
			t.Fatalf("site records %v: %v %v, want %v", keys, got, err, want)
		}
	}
}

// drawSiteChanges draws changes that mostly name the current revision.
func drawSiteChanges(t *rapid.T, m *model) *wire.Sites {
	op := new(wire.Sites)
	for _, key := range modelSettings {
		if rapid.IntRange(0, 3).Draw(t, "same") == 3 {
			continue
		}
		op.Changes = append(op.Changes, &wire.SiteChange{
			Key:      key,
			Value:    rapid.SampledFrom([][]byte{[]byte("x"), nil, []byte("longer"), {}}).Draw(t, "value"),
			Revision: rapid.SampledFrom([]*uint64{new(m.sites[key].Revision), nil, new(uint64(0)), new(m.index)}).Draw(t, "if"),
			Requires: rapid.SampledFrom(append([]string{"", ""}, modelSettings...)).Draw(t, "requires"),
		})
	}
	return op
}
