package retention

import (
	"errors"
	"fmt"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// newMeshWithDueTags returns a mesh in each of whose repositories two rules remove one tag each. One of these tags
// shares its image with the tag stable, which no rule matches.
func newMeshWithDueTags(t *testing.T, count int) (m *testMesh, repos []string) {
	m = newTestMesh(t, 1)
	m.activate(`{repositories: ["**"], tags: ["pr-*"], newest: 1}, {repositories: ["**"], tags: ["v*"], newest: 1}`)
	for i := range count {
		repo := fmt.Sprint("app", i)
		shared := m.newImage()
		m.put(repo, shared, "stable")
		m.put(repo, shared, "v1")
		for _, tag := range []string{"v2", "pr-1", "pr-2"} {
			m.push(repo, tag)
		}
		repos = append(repos, repo)
	}
	return m, repos
}

func TestRepositoriesShareTheEntriesOfAPass(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m, repos := newMeshWithDueTags(t, 12)

		before := m.leader().Applied()
		m.must(m.leader().service.runPass(t.Context()))
		if entries := m.leader().Applied() - before; entries >= uint64(len(repos)) {
			t.Errorf("a pass over %d repositories wrote %d log entries; want fewer than one for each", len(repos), entries)
		}
		for _, repo := range repos {
			m.wantTags(repo, "pr-2 stable v2")
		}
	})
}

func TestConflictHoldsBackOnlyItsRepository(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const changed = "app3"
		m, repos := newMeshWithDueTags(t, 7)
		m.onDelete = func(_ *testNode, mark metadata.SettingsMark, d metadata.Deletion, commit commitFunc) error {
			m.onDelete = nil
			_, err := m.leader().DeleteTag(m.Context(), changed, "v2")
			m.must(err)
			return commit(mark, d)
		}

		if err := m.leader().service.runPass(t.Context()); !errors.Is(err, oci.ErrConflict) {
			t.Errorf("the pass returned %v; want a conflict", err)
		}
		for _, repo := range repos {
			if repo != changed {
				m.wantTags(repo, "pr-2 stable v2")
			}
		}
		m.wantTags(changed, "pr-2 stable v1")
		if got, want := m.leader().service.removed.Load(), uint64(2*len(repos)-1); got != want {
			t.Errorf("%d tags are counted as removed; want %d", got, want)
		}
	})
}
