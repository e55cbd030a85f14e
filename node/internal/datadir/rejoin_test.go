package datadir

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/disktrace"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/internal/failover"
)

var newerPush = metadata.Changes{Images: 1, Names: []string{"push of app:v2"}}

// compared stores c for the directory's own log, after change has edited it.
func compared(c Comparison, change ...func(*Comparison)) event {
	return func(f *Dir) error {
		found, err := f.InspectMetadata(nil, discard)
		c.Own = FindLastChange(found)
		for _, edit := range change {
			edit(&c)
		}
		return errors.Join(err, f.SaveComparison(c))
	}
}

func ofEarlierLog(c *Comparison) { c.Own.Index-- }

func planFailover(f *Dir) error {
	b, _ := json.Marshal(failover.Plan{ID: "x", Epoch: 1, Keep: []string{keptID}, Zone: "a", Backup: "saved.tar"})
	return writeFile(failoverFile, fmt.Sprintf(`{"ids": [{"id": "x", "promisedTo": "self"}], "plan": %s}`, b))(f)
}

func TestWhenAFencedNodeRejoins(t *testing.T) {
	member := foundMesh(t)
	afterFailover := Comparison{IsFailover: true}
	halfway := func(state State) event {
		return func(f *Dir) error { return f.savePendingRejoin(metadata.Cluster{ID: f.state.Cluster, Epoch: 1}, state) }
	}
	for name, row := range map[string]struct {
		event     event
		isManaged bool
		want      string
	}{
		"nothing newer after a failover":   {event: compared(afterFailover), want: "rejoins"},
		"nothing newer after recover":      {event: compared(Comparison{}), want: "stays"},
		"a newer push":                     {event: compared(Comparison{IsFailover: true, Ahead: newerPush}), want: "stays"},
		"a newer block":                    {event: compared(Comparison{IsFailover: true, Ahead: metadata.Changes{Settings: 1}}), want: "stays"},
		"a log with a gap":                 {event: compared(Comparison{IsFailover: true, Ahead: metadata.Changes{IsIncomplete: true}}), want: "stays"},
		"the comparison of an earlier log": {event: compared(afterFailover, ofEarlierLog), want: "stays"},
		"a damaged comparison":             {event: writeFile(comparisonFile, "{"), want: "stays"},
		"an interrupted rejoin":            {event: halfway(State{MayRenewIdentity: true}), want: "rejoins"},
		"an interrupted recover":           {event: halfway(State{}), want: "stays"},
		"managed, nothing newer":           {event: compared(Comparison{}), isManaged: true, want: "rejoins"},
		"managed, newer after --recover":   {event: compared(Comparison{Ahead: newerPush}), isManaged: true, want: "waits"},
		"managed, a newer block":           {event: compared(Comparison{Ahead: metadata.Changes{Settings: 1}}), isManaged: true, want: "waits"},
		"managed, not compared":            {event: writeFile(comparisonFile, "{"), isManaged: true, want: "waits"},
		"managed, newer after a failover":  {event: compared(Comparison{IsFailover: true, Ahead: newerPush}), isManaged: true, want: "waits"},
	} {
		f := copyAfter(t, member, fence, row.event)
		_, err := f.PrepareToStart(row.isManaged, false, discard)

		got := "rejoins"
		switch state := f.CurrentState(); {
		case errors.Is(err, ErrFenced) && metadata.Exists(f.Path(CatalogDir)):
			got = "stays"
		case err != nil || state.Returning == "" || state.MayRenewIdentity == row.isManaged || metadata.Exists(f.Path(CatalogDir)):
			got = fmt.Sprintf("ends with %v and %+v", err, state)
		case state.MustKeepChanges:
			got = "waits"
		case state.LastChange.Index > 0:
			got = "rejoins and reports"
		}
		if got != row.want {
			t.Errorf("%s: the node %s, want that it %s", name, got, row.want)
		}
	}
}

func TestOnlyAFencedNodeWithAReadableLogIsWorthARestart(t *testing.T) {
	member := foundMesh(t)
	if _, err := copyAfter(t, member, fence).PrepareToStart(false, false, discard); errors.Is(err, ErrRejoinNeeded) {
		t.Errorf("a node that has not compared its log ends with %v, want a restart", err)
	}

	_, err := copyAfter(t, member, fence, removeFile("raft/state")).PrepareToStart(false, false, discard)
	if !errors.Is(err, ErrRejoinNeeded) {
		t.Errorf("a node with unreadable metadata ends with %v, want no restart", err)
	}
}

func TestRemovedNodeRenewsItsIdentityOnlyIfAllowed(t *testing.T) {
	member := foundMesh(t)
	f := copyAfter(t, member, fence, compared(Comparison{IsFailover: true}))
	_, err := f.PrepareToStart(false, false, discard)
	requireSuccess(t, errors.Join(err, f.RetireIdentity()))
	if _, err := Inspect(f.Root, false); err != nil {
		t.Errorf("the check before a start: %v, want none, because the start renews the identity", err)
	}

	_, err = f.PrepareToStart(false, false, discard)
	if state := f.CurrentState(); err != nil || state.ID == member.state.ID || state.Returning != member.state.Cluster || state.MayRenewIdentity {
		t.Errorf("the next start: %v with %+v, want a new ID for the same mesh, which may not be renewed again", err, state)
	}
}

func TestPlanRejoin(t *testing.T) {
	member := foundMesh(t)
	recordLoss := func(name string, isRival bool) event {
		return writeFile("raft/loss.json", fmt.Sprintf(`{"Losses": [{"At": "2999-01-01T00:00:00Z", "NodeName": %q, "IsRival": %v}]}`, name, isRival))
	}
	split := recordLoss("gone", true)
	waiting := func(mustKeep bool) event {
		state := State{LastChange: LogPosition{Index: 9}, MustKeepChanges: mustKeep}
		return func(f *Dir) error { return f.savePendingRejoin(metadata.Cluster{ID: f.state.Cluster, Epoch: 1}, state) }
	}
	for name, row := range map[string]struct {
		events []event
		want   string
	}{
		"a healthy member":              {want: "refused"},
		"the side that took over":       {events: []event{recordLoss("gone", false)}, want: "refused"},
		"the rival has rejoined":        {events: []event{recordLoss("other0", true)}, want: "refused"},
		"nothing newer":                 {events: []event{fence, compared(Comparison{})}, want: "no changes"},
		"a newer push":                  {events: []event{fence, compared(Comparison{Ahead: newerPush})}, want: "1 change of images"},
		"not compared":                  {events: []event{fence}, want: "an unknown number of changes, to report"},
		"compared before more":          {events: []event{fence, compared(Comparison{}, ofEarlierLog)}, want: "an unknown number of changes, to report"},
		"unreadable metadata":           {events: []event{fence, removeFile("raft/state")}, want: "an unknown number of changes"},
		"and an empty comparison":       {events: []event{fence, removeFile("raft/state"), writeFile(comparisonFile, "{}")}, want: "an unknown number of changes"},
		"one side of a split":           {events: []event{split, compared(Comparison{})}, want: "an unknown number of changes, to report"},
		"a repeat":                      {events: []event{waiting(false)}, want: "no changes, to report"},
		"it waits with a known push":    {events: []event{compared(Comparison{Ahead: newerPush}), waiting(true)}, want: "1 change of images"},
		"a comparison of another epoch": {events: []event{compared(Comparison{}, func(c *Comparison) { c.Own.Epoch++ }), waiting(true)}, want: "an unknown number of changes, to report"},
		"a node that waits":             {events: []event{waiting(true)}, want: "an unknown number of changes, to report"},
	} {
		f := copyAfter(t, member, row.events...)
		plan, err := f.PlanRejoin(discard)
		got := CountChanges(plan.Lost)
		if plan.unreported.Index > 0 {
			got += ", to report"
		}
		if errors.Is(err, errNoOtherEpoch) {
			got = "refused"
		}
		if got != row.want {
			t.Errorf("%s: the plan has %s (%v), want %s", name, got, err, row.want)
		}
		if err != nil {
			continue
		}

		aside, err := f.Rejoin(plan, discard)
		want := State{ID: member.state.ID, Returning: member.state.Cluster, After: 1, MayRenewIdentity: true, LastChange: plan.unreported}
		if err != nil || aside != f.Path("raft.aside-1") || f.CurrentState() != want || f.IsFenced() {
			t.Errorf("%s: the rejoin: %v, with %+v and %q; want %+v, the metadata aside, and no fence", name, err, f.CurrentState(), aside, want)
		}

		plan, planErr := f.PlanRejoin(discard)
		repeated, err := f.Rejoin(plan, discard)
		if planErr != nil || err != nil || repeated != aside || metadata.Aside(f.Path(CatalogDir)) != aside {
			t.Errorf("%s: a repeat names %q (%v, %v), want %q again, and no other", name, repeated, planErr, err, aside)
		}
	}
}

func TestSideOfASplitLosesOnlyTheChangesOfItsEpoch(t *testing.T) {
	var positions []LogPosition
	member := foundMesh(t, func(t *testing.T, catalog *metadata.Catalog) {
		for _, replicas := range []int{1, 2, 1, 2} {
			requireSuccess(t, catalog.SetReplicas(t.Context(), "admin", replicas))
			term, index, err := catalog.LastLogEntry(t.Context())
			requireSuccess(t, err)
			positions = append(positions, LogPosition{Term: term, Index: index})
		}
	})
	split := writeFile("raft/loss.json", `{"Losses": [{"At": "2999-01-01T00:00:00Z", "NodeName": "gone", "IsRival": true}]}`)

	// The entry that follows the origin stands for that of the recovery itself, which is no loss.
	for from, want := range []int{2, 1, 0} {
		f := copyAfter(t, member, split)
		requireSuccess(t, f.SaveOrigin(failover.Origin{Epoch: 1, From: positions[from], Kept: []failover.Node{{ID: f.state.ID}}}))

		plan, err := f.PlanRejoin(discard)
		if err != nil || plan.Lost.Settings != want {
			t.Errorf("after a recovery from change %d of 4, a rejoin loses %d changes (%v), want %d", from+1, plan.Lost.Settings, err, want)
		}

		// The mesh that fences this side may have continued its epoch.
		requireSuccess(t, fence(f))
		plan, err = f.PlanRejoin(discard)
		if err != nil || plan.Lost.Settings != 0 || !plan.Lost.IsIncomplete {
			t.Errorf("once it is fenced, a rejoin loses %+v (%v), want an unknown number", plan.Lost, err)
		}
	}
}

func TestFenceNamesChangesBeforeAdvice(t *testing.T) {
	f := copyAfter(t, foundMesh(t), compared(Comparison{}))
	if err := f.Fence(2); strings.Contains(err.Error(), "no changes") || !strings.Contains(err.Error(), "--accept-loss") {
		t.Errorf("a new fence says %q, want it to ignore the comparison of an earlier one", err)
	}

	many := metadata.Changes{Images: 6, IsIncomplete: true, Names: []string{"a\nb", "2", "3", "4", "5", "6"}}
	requireSuccess(t, compared(Comparison{Ahead: many, Behind: newerPush})(f))
	message := f.checkNotFenced().Error()
	names, advice, _ := strings.Cut(message, "and run flotilla recover --rejoin")
	isNamed := strings.Contains(names, "at least 6 changes") && strings.Contains(names, "4, 5, ...") && strings.Contains(names, "app:v2")
	if !isNamed || !strings.HasPrefix(advice, " --accept-loss") || strings.Contains(message, "\n") {
		t.Errorf("the fence says %q, want one line with both sides' changes, and then the command", message)
	}
}

func TestFenceTrustsOnlyAComparisonOfItsOwnEpoch(t *testing.T) {
	for epoch, mayLoseChanges := range map[metadata.Epoch]bool{1: true, 2: false, 3: true} {
		f := newMemberDir(t)
		f.state.Epoch = 2
		requireSuccess(t, f.SaveComparison(Comparison{Own: LogPosition{Epoch: epoch}}))

		message := f.fencedError("4").Error()

		if strings.Contains(message, "--accept-loss") != mayLoseChanges {
			t.Errorf("with a comparison of epoch %d, a node of epoch 2 says %q; want a warning of a loss: %t", epoch, message, mayLoseChanges)
		}
	}
}

func TestFenceAdvisesRepeatingOnlyKnownChanges(t *testing.T) {
	const repeat = "repeat this node's changes"
	for name, row := range map[string]struct {
		comparison   Comparison
		needsRepeats bool
	}{
		"ahead":  {Comparison{Ahead: newerPush}, true},
		"behind": {Comparison{Behind: newerPush}, false},
	} {
		f := newMemberDir(t)
		row.comparison.Own.Epoch = f.CurrentState().Epoch
		requireSuccess(t, f.SaveComparison(row.comparison))

		message := f.fencedError("4").Error()

		if strings.Contains(message, repeat) != row.needsRepeats || strings.Contains(message, "--accept-loss") != row.needsRepeats {
			t.Errorf("a node that is %s says %q; want the advice to repeat changes and accept their loss: %t", name, message, row.needsRepeats)
		}
	}
}

// stepHandler calls itself for each step that a recovery logs.
type stepHandler func(step string)

func (h stepHandler) Enabled(context.Context, slog.Level) bool { return true }
func (h stepHandler) WithAttrs([]slog.Attr) slog.Handler       { return h }
func (h stepHandler) WithGroup(string) slog.Handler            { return h }

func (h stepHandler) Handle(_ context.Context, r slog.Record) error {
	r.Attrs(func(a slog.Attr) bool {
		if a.Key == "step" {
			h(a.Value.String())
		}
		return true
	})
	return nil
}

// The node is not managed. A copy of its directory stands for a kill at each step.
func TestFailoverIsFinishedOrDroppedAfterAKill(t *testing.T) {
	member := foundMesh(t)
	f := copyAfter(t, member, planFailover)
	killed := map[string]*Dir{"planned": copyAfter(t, f)}
	_, err := f.PrepareToStart(false, true, slog.New(stepHandler(func(step string) { killed[step] = copyAfter(t, f) })))
	requireSuccess(t, err)
	killed["finished"] = copyAfter(t, f)

	for _, step := range []string{"planned", "begun", "applied", "appended", "decided", "snapshot", "emptied", "finished"} {
		f := killed[step]
		if f == nil {
			t.Fatalf("the recovery has no step %s", step)
		}
		records, err := f.PrepareToStart(false, false, discard)
		if err != nil || records.Plan() != nil {
			t.Fatalf("the start after %s: %v, want no error and no plan", step, err)
		}

		origin := f.LoadOrigin()
		if step == "planned" {
			if f.CurrentState().Epoch != 1 || origin != nil {
				t.Errorf("a new process has begun epoch %s from an old plan, want it dropped", f.CurrentState().Epoch)
			}
			continue
		}
		if origin == nil || origin.Zone != "a" || origin.From.Epoch != 1 || origin.Backup != "saved.tar" || origin.At.IsZero() ||
			len(origin.Kept) != 2 || origin.Kept[0].ID != member.state.ID || origin.Kept[1].ID != keptID || len(origin.Removed) != 1 || origin.Removed[0].ID != removedID {
			t.Errorf("after %s, epoch %s has the origin %+v, want the failover from epoch 1 without one member", step, f.CurrentState().Epoch, origin)
		}
	}
}

func TestFailoverIsInTheAuditTrail(t *testing.T) {
	f := copyAfter(t, foundMesh(t), planFailover)
	_, err := f.PrepareToStart(false, true, discard)
	requireSuccess(t, err)

	simnet.Run(t, func(t *testing.T) {
		catalog, _ := catalogtest.Open(t, metadata.Config{Dir: f.Path(CatalogDir), ID: f.state.ID})
		defer catalog.Close()

		stats, err := catalog.AuditStats()
		if err != nil || stats.Entries != 1 {
			t.Errorf("the trail has %+v, %v; want one entry", stats, err)
		}
	})
}

func TestPlanExpiresInASuspendedProcess(t *testing.T) {
	member := foundMesh(t)
	for age, isRecovered := range map[time.Duration]bool{time.Second: true, time.Minute: false} {
		plan, _ := json.Marshal(failover.Plan{ID: "x", Epoch: 1, Zone: "a", At: time.Now().Add(-age)})
		f := copyAfter(t, member, writeFile(failoverFile, fmt.Sprintf(`{"ids": [{"id": "x"}], "plan": %s}`, plan)))
		if records, err := f.PrepareToStart(false, true, discard); err != nil || records.Plan() != nil || (f.CurrentState().Epoch != 1) != isRecovered {
			t.Errorf("a plan that is %s old: %v, epoch %s; want a recovery: %v", age, err, f.CurrentState().Epoch, isRecovered)
		}
	}
}

func TestUnmanagedNodeIgnoresThePlanOfASetting(t *testing.T) {
	f := copyAfter(t, foundMesh(t), planRecovery(1))
	if _, err := f.PrepareToStart(false, true, discard); err != nil || f.CurrentState().Epoch != 1 {
		t.Errorf("the start: %v, in epoch %s; want epoch 1", err, f.CurrentState().Epoch)
	}
}

func TestOriginBelongsToOneEpoch(t *testing.T) {
	f := copyAfter(t, foundMesh(t))
	kept := []failover.Node{{ID: keptID}}
	for name, row := range map[string]struct {
		origin  failover.Origin
		isValid bool
	}{
		"this epoch":      {failover.Origin{Epoch: 1, Kept: kept}, true},
		"another epoch":   {failover.Origin{Epoch: 2, Kept: kept}, false},
		"unfinished":      {failover.Origin{Kept: kept}, false},
		"without members": {failover.Origin{Epoch: 1}, false},
	} {
		requireSuccess(t, f.SaveOrigin(row.origin))
		if got := f.LoadOrigin(); (got != nil) != row.isValid {
			t.Errorf("%s: the origin is %+v, want one: %v", name, got, row.isValid)
		}
	}

	// A recovery that an earlier version has begun stores no origin.
	requireSuccess(t, errors.Join(f.SaveOrigin(failover.Origin{Epoch: 2, Kept: kept}), f.completeOrigin(1)))
	if got := f.LoadOrigin(); got != nil {
		t.Errorf("the origin of another epoch has become %+v, want it left alone", got)
	}
}

func TestUnfinishedOriginIsNotThatOfANodeWithoutAnEpoch(t *testing.T) {
	f := newMemberDir(t)
	requireSuccess(t, f.SaveOrigin(failover.Origin{Kept: []failover.Node{{ID: keptID}}}))

	if got := f.LoadOrigin(); got != nil {
		t.Errorf("the origin is %+v, want none", got)
	}
}

func TestOriginBeginsWithTheRecoveredNodeAndInventsNoTime(t *testing.T) {
	cfg := metadata.RecoverConfig{ID: "self", Keep: []string{"other"}}
	found := metadata.Recovered{Kept: []metadata.Member{{ID: "other"}, {ID: "self"}}}

	origin := newOrigin(cfg, found, failover.Plan{})

	if want := []failover.Node{{ID: "self"}, {ID: "other"}}; !slices.Equal(origin.Kept, want) || origin.From.Written != 0 {
		t.Errorf("the origin is %+v, want the members %v and no time of the last change", origin, want)
	}
}

// Without its key, the metadata that is set aside could not be put back.
func TestRejoinNeedsACopyOfTheIdentity(t *testing.T) {
	f := copyAfter(t, foundMesh(t), fence, removeFile("node.key"))

	if _, err := f.Rejoin(RejoinPlan{}, discard); err == nil || !f.CurrentState().IsMember() {
		t.Errorf("a rejoin without node.key gives %v and %+v, want an error and no change", err, f.CurrentState())
	}
}

func TestRejoinForgetsOnlyARecoveryThatItGivesUp(t *testing.T) {
	member := foundMesh(t)
	recovered := func(f *Dir) error {
		origin := failover.Origin{Epoch: 1, From: LogPosition{Epoch: 7}, Kept: []failover.Node{{ID: f.state.ID}}}
		return errors.Join(f.saveRecovery(LogPosition{Epoch: 6}), f.saveRecovery(origin.From), f.SaveOrigin(origin))
	}
	for want, events := range map[int][]event{1: {recovered}, 2: {recovered, fence}} {
		f := copyAfter(t, member, events...)
		_, err := f.Rejoin(RejoinPlan{}, discard)
		if ends, _ := f.LoadRecoveries(); err != nil || len(ends) != want || ends[0].Epoch != 6 {
			t.Errorf("the recoveries after a rejoin are %+v (%v), want the first %d", ends, err, want)
		}
	}
}

func TestRejoinRemovesTheFenceLast(t *testing.T) {
	f := copyAfter(t, foundMesh(t), fence)
	plan, err := f.PlanRejoin(discard)
	requireSuccess(t, err)
	rejoin := func() error {
		_, err := f.Rejoin(plan, discard)
		return err
	}
	disktrace.ExpectOrder(t, f.Root, rejoin, "rename * node.json", "rename raft raft.aside-1", "sync .", "remove fenced")
	if _, err := os.Stat(f.Path("blobs/a")); err != nil {
		t.Errorf("the blob after a rejoin: %v, want it kept", err)
	}
}
