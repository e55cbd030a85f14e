package edge

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestALossDeletesOnlyTheBrokenImagesThatNothingNeeds(t *testing.T) {
	type row struct{ script, running, want string }
	runRows(t, map[string]row{
		"a previous image":         {script: "a:v=1; a:v=2", want: "v=2"},
		"a dropped image":          {script: "a:v=1; a:v=2; a:v=3", want: "2 v=3"},
		"a listed image":           {script: "a:v=1", want: "v=1"},
		"one that is wanted again": {script: "a:v=1; a:v=2; a:v=1 paused", want: "1 v=2"},
		"a leaving tag's":          {script: "a:v=1 bundle; a:w=2 grace bundle", want: "v=1 w=2"},
		"the base of bundles":      {script: "a:v=1 base bundle; a:v=2 bundle", want: "1 v=2"},
		"a running image":          {script: "a:v=1 bundle; a:v=2 bundle", running: "1", want: "1 v=2"},
	}, func(m *testMesh, r row) {
		m.applyInTurn(r.script)
		m.markRunning(r.running)
		m.must(m.catalog.RecordPulls(m.t.Context(), []metadata.Pull{{Repo: "a", Digest: digestOf("1"), At: time.Now()}}, false)) // long before m.now
		m.cfg.FindLost = func(context.Context, []digest.Digest) (map[digest.Digest]bool, error) {
			return map[digest.Digest]bool{newImage("1").Blobs[0].Digest: true}, nil
		}

		m.must(m.OnLoss(m.t.Context(), nil))

		m.expectContent(r.want)
	})
}

func TestABrokenImageStaysIfAListHasNamedItSince(t *testing.T) {
	runRows(t, map[string]string{"a staged rollback": "a:v=1; a:v=2; a:v=1 paused"}, func(m *testMesh, script string) {
		m.applyInTurn(script)

		m.must(m.deleteBrokenImage(m.t.Context(), imageRef{"a", digestOf("1")}))

		m.expectContent("1 v=2")
	})
}

// leaderlessStore cannot catch up with the leader.
type leaderlessStore struct{ settings.Store }

func (leaderlessStore) Sync(context.Context) error { return oci.ErrUnavailable }

func TestALossAtAMeshWithoutListsNeedsNoQuorum(t *testing.T) {
	runRows(t, map[string][]string{"in all repositories": nil}, func(m *testMesh, repos []string) {
		m.cfg.Ledger = NewLedgerStore(leaderlessStore{m.cfg.Ledger.store})

		if err := m.OnLoss(m.t.Context(), repos); err != nil {
			m.t.Errorf("a loss gives %v, want nothing to do", err)
		}
	})
}

func TestAnImageIsListedOnlyWhileAListedTagHasOrAwaitsIt(t *testing.T) {
	t.Parallel()
	l := newSiteState("a:v=2,previous=1 b:v=4 b:sig=5 c:sig=1 d:v=", "a:v=3 d:v=7").ledger
	l.Tags["a:v"].Wanted = digestOf("3")
	l.Dropped = []droppedImage{{imageRef: imageRef{"e", digestOf("6")}}}

	listed, earlier := l.splitListedAndEarlier()

	wantListed := []imageRef{{"a", digestOf("2")}, {"a", digestOf("3")}}
	wantEarlier := []imageRef{{"a", digestOf("1")}, {"b", digestOf("4")}, {"c", digestOf("1")}, {"e", digestOf("6")}}
	if !slices.Equal(listed, wantListed) || !slices.Equal(earlier, wantEarlier) {
		t.Errorf("listed are %v, and earlier %v; want %v and %v", listed, earlier, wantListed, wantEarlier)
	}
}
