package split

import (
	"encoding/json"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/failover"
)

// These epochs follow one recovery from epoch 1, another one from epoch 1, and two recoveries.
const (
	second  = metadata.Epoch(1<<32 | 5)
	sibling = metadata.Epoch(1<<32 | 9)
	third   = metadata.Epoch(2 << 32)
)

func newHistory(epoch metadata.Epoch, ends ...failover.LogPosition) history {
	return history{Name: "n", Mesh: "mesh", Epoch: epoch, Ends: ends}
}

func endAt(epoch metadata.Epoch, index uint64) failover.LogPosition {
	return failover.LogPosition{Epoch: epoch, Term: 1, Index: index, Written: 1000}
}

func TestFindFork(t *testing.T) {
	for name, row := range map[string]struct {
		own, other history
		want       uint64 // 0 if it is unknown
	}{
		"the old side":                  {newHistory(1), newHistory(second, endAt(1, 10)), 10},
		"the latest record counts":      {newHistory(1), newHistory(second, endAt(1, 10), endAt(1, 7)), 7},
		"the old side, without records": {newHistory(1), newHistory(second), 0},
		"the recovered side":            {newHistory(second, endAt(1, 10)), newHistory(1), 11},
		"after a second recovery":       {newHistory(third, endAt(1, 10), endAt(second, 20)), newHistory(second, endAt(1, 10)), 21},
		"which lacks its record":        {newHistory(second), newHistory(1), 0},
		"two recoveries":                {newHistory(second, endAt(1, 10)), newHistory(sibling, endAt(1, 12)), 11},
		"a later one, without records":  {newHistory(second, endAt(1, 10)), newHistory(third, endAt(1, 10)), 0},
		"a later one":                   {newHistory(second, endAt(1, 10)), newHistory(third, endAt(1, 10), endAt(second, 20)), 20},
	} {
		if fork, isKnown := row.own.findFork(row.other); fork.Index != row.want || isKnown != (row.want > 0) || isKnown != (fork.Term == 1 && fork.Time.Unix() == 1000) {
			t.Errorf("%s: the fork is at %+v (known: %v), want %d", name, fork, isKnown, row.want)
		}
	}
}

// Records of the node's own epoch and of later ones are from recoveries that it has given up.
func TestHistoryHasOnlyTheEndsOfEarlierEpochs(t *testing.T) {
	n := startRecovered(t, "mesh", second, endAt(1, 10))
	stored, _ := json.Marshal([]failover.LogPosition{endAt(1, 7), endAt(sibling, 8), endAt(third, 9)})
	if err := os.WriteFile(n.Dir.Path("recoveries.json"), stored, 0o600); err != nil {
		t.Fatal(err)
	}

	want := []failover.LogPosition{endAt(1, 7), endAt(1, 10)}
	if got := readHistory(n.Dir, "n").Ends; !slices.Equal(got, want) {
		t.Errorf("the history has the ends %+v, want %+v", got, want)
	}
}

func TestFindLoss(t *testing.T) {
	recovered := newHistory(second, endAt(1, 10))
	with := func(h history, changes metadata.Changes) history {
		h.Changes = &changes
		return h
	}
	push := metadata.Changes{Images: 1, Last: time.Unix(2000, 0), Names: []string{"push of secret:v1"}}
	foreign := with(newHistory(1), push)
	foreign.Mesh = "another"
	unfenced := with(newHistory(1), metadata.Changes{})
	unfenced.HasRemovedReceiver = true

	for name, row := range map[string]struct {
		own, other history
		isRemoved  bool
		want       string // a part of the cause; "" for no loss
	}{
		"the old side has a push":    {own: recovered, other: with(newHistory(1), push), want: "left out, has 1 change"},
		"it cannot tell":             {own: recovered, other: with(newHistory(1), metadata.Changes{IsIncomplete: true}), want: "unknown number"},
		"it has nothing":             {own: recovered, other: with(newHistory(1), metadata.Changes{})},
		"it has not compared yet":    {own: recovered, other: newHistory(1)},
		"another mesh":               {own: recovered, other: foreign},
		"a node without a mesh":      {own: history{Epoch: second}, other: with(history{}, push)},
		"the same epoch":             {own: recovered, other: with(recovered, push)},
		"two recoveries":             {own: recovered, other: with(newHistory(sibling), metadata.Changes{}), want: "split in two"},
		"the old side keeps running": {own: recovered, other: unfenced, want: "split in two"},
		"a recovered clone":          {own: newHistory(1), other: with(recovered, push)},
		"a recovered former member":  {own: newHistory(1), other: with(recovered, push), isRemoved: true, want: "split in two"},
	} {
		row.own.HasRemovedReceiver = row.isRemoved
		loss := row.own.findLoss(row.other)
		switch {
		case loss == nil && row.want == "":
		case loss == nil || row.want == "" || !strings.Contains(loss.Cause, row.want):
			t.Errorf("%s: the loss is %+v, want %q", name, loss, row.want)
		case loss.ID != NameLoss(row.other.Epoch) || !loss.To.Equal(row.other.Changes.Last) || loss.From.IsZero() != loss.IsRival:
			t.Errorf("%s: the loss is %+v, want the other epoch's ID, and the period of the changes", name, loss)
		case strings.Contains(loss.Cause, "secret") || len(loss.Changes) != row.other.Changes.Images || loss.NodeName != "n" || loss.IsRival != (row.want == "split in two"):
			t.Errorf("%s: the loss is %+v, want the node, and the changes only beside the cause", name, loss)
		}
	}
}
