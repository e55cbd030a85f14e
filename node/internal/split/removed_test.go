package split

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/failover"
)

// recordStore is a settings.Store with room for one record.
type recordStore struct {
	settings.EmptyStore
	records []settings.Record
	writes  int
}

func (s *recordStore) List(string) ([]settings.Record, error) { return s.records, nil }

func (s *recordStore) Change(_ context.Context, _ string, changes ...settings.Change) (bool, error) {
	s.writes++
	s.records = []settings.Record{{Key: changes[0].Key, Value: changes[0].Value}}
	return true, nil
}

func removing(names ...string) func(*failover.Origin) {
	return func(o *failover.Origin) {
		o.Removed = nil
		for _, name := range names {
			o.Removed = append(o.Removed, failover.Node{ID: "id of " + name, Name: name})
		}
	}
}

// withoutOrigin describes a node that has joined after the recovery.
func withoutOrigin(o *failover.Origin) { o.Epoch = 0 }

func expectRemoved(t *testing.T, when string, n *runningNode, want ...string) {
	t.Helper()
	nodes, err := n.ListRemovedNodes()
	var names []string
	for _, node := range nodes {
		names = append(names, node.Name)
	}
	if err != nil || !slices.Equal(names, want) {
		t.Errorf("%s: the removed nodes are %q, %v; want %q", when, names, err, want)
	}
}

func TestRemovedNodesStayUntilTheyRejoinOrAreGone(t *testing.T) {
	recovered := startRecovered(t, "mesh", second, endAt(1, 10), removing("a1", "a10", "a2"))
	other := startRecovered(t, "mesh", second, endAt(1, 10), withoutOrigin)
	other.Settings = recovered.Settings
	expectRemoved(t, "before they are stored", recovered, "a1", "a10", "a2")

	recovered.RecordRemovedNodes(t.Context())
	recovered.RecordRemovedNodes(t.Context())
	expectRemoved(t, "at a node without the origin", other, "a1", "a10", "a2")
	if writes := recovered.Settings.(*recordStore).writes; writes != 1 {
		t.Errorf("two rounds have written %d times, want once", writes)
	}

	if err := other.DeclareGone(t.Context(), "a"); !errors.Is(err, oci.ErrNotFound) {
		t.Errorf("an unknown name gives %v, want ErrNotFound", err)
	}
	if err := errors.Join(other.DeclareGone(oci.WithDryRun(t.Context(), true), "a2"), other.DeclareGone(t.Context(), "a1")); err != nil {
		t.Fatal(err)
	}
	recovered.RecordRemovedNodes(t.Context())
	expectRemoved(t, "after a1 is gone, and a dry run for a2", recovered, "a10", "a2")

	recovered.rejoined = []string{"a2"}
	recovered.RecordRemovedNodes(t.Context())
	recovered.rejoined = nil
	expectRemoved(t, "after a2 has rejoined and left", recovered, "a10")

	next := startRecovered(t, "mesh", third, endAt(second, 20), removing("b1"))
	next.Settings = recovered.Settings
	next.RecordRemovedNodes(t.Context())
	expectRemoved(t, "after another recovery", other, "a10", "b1")
}

func TestLeaderWithoutTheOriginTellsWhereTheLogsFork(t *testing.T) {
	recovered := startRecovered(t, "mesh", second, endAt(1, 15))
	recovered.RecordRemovedNodes(t.Context())
	leader := startRecovered(t, "mesh", second, endAt(1, 15), withoutOrigin)
	leader.Settings = recovered.Settings
	leader.Caller = startRecovered(t, "mesh", 1, endAt(0, 0), withoutOrigin)

	leader.SearchRemovedNodes(t.Context())
	if len(leader.losses) != 1 || !strings.Contains(leader.losses[0].Cause, "has 5 changes of images") {
		t.Errorf("the search leaves the losses %+v, want the 5 changes after the fork", leader.losses)
	}
}

func TestListOfRemovedNodesIsBounded(t *testing.T) {
	var names []string
	for i := range maxRemovedNodes + 1 {
		names = append(names, fmt.Sprintf("n%04d", i))
	}
	expectRemoved(t, "beyond the limit", startRecovered(t, "mesh", second, endAt(1, 10), removing(names...)), names[1:]...)
}
