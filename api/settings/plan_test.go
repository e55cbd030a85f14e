package settings_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// stageValue returns a function for Update that writes a value unconditionally.
func stageValue(key, value string) func(*settings.Plan) error {
	return func(p *settings.Plan) error {
		p.Stage(settings.Change{Key: key, Value: []byte(value)})
		return nil
	}
}

// formatRecords returns records in the form "key=value@revision key=value@revision".
func formatRecords(records []settings.Record) string {
	var texts []string
	for _, r := range records {
		texts = append(texts, fmt.Sprintf("%s=%s@%d", r.Key, r.Value, r.Revision))
	}
	return strings.Join(texts, " ")
}

func TestUpdateRunsItsStepsInOrderUntilOneFails(t *testing.T) {
	const all = "sync, stage, review 1, review 2, change, follow-up 1, follow-up 2"
	for _, tc := range []struct {
		name          string
		failingStep   string
		isDryRun      bool
		stagesNothing bool
		wantSteps     string
		wantContent   string
	}{
		{name: "success", wantSteps: all, wantContent: "a=1"},
		{name: "dry run", isDryRun: true, wantSteps: "sync, stage, review 1, review 2"},
		{name: "no changes", stagesNothing: true, wantSteps: "sync, stage, review 1, review 2, follow-up 1, follow-up 2"},
		{name: "failed sync", failingStep: "sync", wantSteps: "sync"},
		{name: "failed stage", failingStep: "stage", wantSteps: "sync, stage"},
		{name: "failed first review", failingStep: "review 1", wantSteps: "sync, stage, review 1"},
		{name: "failed last review", failingStep: "review 2", wantSteps: "sync, stage, review 1, review 2"},
		{name: "failed review of a dry run", isDryRun: true, failingStep: "review 1", wantSteps: "sync, stage, review 1"},
		{name: "failed commit", failingStep: "change", wantSteps: "sync, stage, review 1, review 2, change"},
		{name: "failed first follow-up", failingStep: "follow-up 1", wantSteps: "sync, stage, review 1, review 2, change, follow-up 1", wantContent: "a=1"},
		{name: "failed last follow-up", failingStep: "follow-up 2", wantSteps: all, wantContent: "a=1"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			store := newStore()
			store.failures = map[string]error{tc.failingStep: errInjected}
			_, err := settings.Update(oci.WithDryRun(t.Context(), tc.isDryRun), store, "", func(p *settings.Plan) error {
				for _, number := range []string{"1", "2"} {
					p.AfterStaging(func() error { return store.recordCall("review " + number) })
					p.AfterCommit(func(context.Context, *settings.Result) error { return store.recordCall("follow-up " + number) })
				}
				if !tc.stagesNothing {
					p.Stage(settings.Change{Key: "a", Value: []byte("1")})
				}
				return store.recordCall("stage")
			})

			var wantErr error
			if tc.failingStep != "" {
				wantErr = errInjected
			}
			if !errors.Is(err, wantErr) {
				t.Errorf("Update returns %v, want %v", err, wantErr)
			}
			if got := strings.Join(store.calls, ", "); got != tc.wantSteps {
				t.Errorf("Update runs %q, want %q", got, tc.wantSteps)
			}
			if got := store.content(); got != tc.wantContent {
				t.Errorf("Update leaves %q, want %q", got, tc.wantContent)
			}
		})
	}
}

func TestUpdateReportsItsResult(t *testing.T) {
	for _, tc := range []struct {
		name           string
		isLagging      bool
		isDryRun       bool
		followUpErr    error
		wantEverywhere bool
		wantWarnings   []string
	}{
		{name: "applied everywhere", wantEverywhere: true, wantWarnings: []string{"a 1", "b", "later"}},
		{name: "a node lags", isLagging: true, wantWarnings: []string{"a 1", "b", "later"}},
		{name: "dry run", isLagging: true, isDryRun: true, wantEverywhere: true, wantWarnings: []string{"a 1", "b"}},
		{name: "failed follow-up", followUpErr: errInjected, wantEverywhere: true, wantWarnings: []string{"a 1", "b", "later"}},
	} {
		store := newStore()
		store.isLagging = tc.isLagging
		result, err := settings.Update(oci.WithDryRun(t.Context(), tc.isDryRun), store, "", func(p *settings.Plan) error {
			p.Warnf("a %d", 1)
			p.Warnf("b")
			p.Warnf("a 1")
			p.AfterCommit(func(_ context.Context, r *settings.Result) error {
				r.Warnings = append(r.Warnings, "later")
				return tc.followUpErr
			})
			return stageValue("a", "1")(p)
		})
		if !errors.Is(err, tc.followUpErr) || result.Everywhere != tc.wantEverywhere || !slices.Equal(result.Warnings, tc.wantWarnings) {
			t.Errorf("%s: Update returns %+v, %v; want everywhere %t, warnings %q and %v", tc.name, result, err, tc.wantEverywhere, tc.wantWarnings, tc.followUpErr)
		}
	}
}

func TestUpdateNamesTheActor(t *testing.T) {
	store := newStore()
	var planActor string
	_, err := settings.Update(t.Context(), store, "alice", func(p *settings.Plan) error {
		planActor = p.Actor()
		return stageValue("a", "1")(p)
	})
	if err != nil || planActor != "alice" || store.actor != "alice" {
		t.Errorf("Update by alice returns %v, plans as %q and commits as %q; want alice for both", err, planActor, store.actor)
	}
}

func TestUpdateMakesANewPlanAfterEachConflict(t *testing.T) {
	table := settings.Table[int]{Prefix: "n/", Max: 1}
	for _, tc := range []struct {
		conflicts     int
		wantErr       error
		wantAttempts  int
		wantContent   string
		wantFollowUps []int
		wantWarnings  []string
	}{
		{conflicts: 1, wantAttempts: 2, wantContent: "n/a=101", wantFollowUps: []int{2}, wantWarnings: []string{"attempt 2"}},
		{conflicts: 9, wantAttempts: 10, wantContent: "n/a=109", wantFollowUps: []int{10}, wantWarnings: []string{"attempt 10"}},
		{conflicts: 10, wantErr: oci.ErrConflict, wantAttempts: 10, wantContent: "n/a=10"},
	} {
		store := newStore("n/a", "0")
		var attempts int
		var followUps []int
		result, err := settings.Update(t.Context(), store, "", func(p *settings.Plan) error {
			attempts++
			attempt := attempts
			rows, err := table.Rows(p)
			if err != nil {
				return err
			}
			if attempt <= tc.conflicts {
				store.write("n/a", fmt.Sprint(attempt))
			}
			p.Warnf("attempt %d", attempt)
			p.AfterCommit(func(context.Context, *settings.Result) error {
				followUps = append(followUps, attempt)
				return nil
			})
			return table.Put(p, "a", rows[0].Value+100)
		})

		if !errors.Is(err, tc.wantErr) || store.content() != tc.wantContent {
			t.Errorf("%d conflicts: Update returns %v and leaves %q, want %v and %q", tc.conflicts, err, store.content(), tc.wantErr, tc.wantContent)
		}
		if syncs := store.countCalls("sync"); attempts != tc.wantAttempts || syncs != tc.wantAttempts {
			t.Errorf("%d conflicts: Update makes %d plans after %d syncs, want %d of each", tc.conflicts, attempts, syncs, tc.wantAttempts)
		}
		if !slices.Equal(followUps, tc.wantFollowUps) || !slices.Equal(result.Warnings, tc.wantWarnings) {
			t.Errorf("%d conflicts: Update runs the follow-ups of %v and warns %q, want %v and %q", tc.conflicts, followUps, result.Warnings, tc.wantFollowUps, tc.wantWarnings)
		}
	}
}

// Only a conflict of the commit shows that nothing was written and that a new plan can succeed.
func TestUpdateRetriesNoOtherError(t *testing.T) {
	for step, failure := range map[string]error{"stage": oci.ErrConflict, "change": oci.ErrUnavailable, "follow-up": oci.ErrConflict} {
		store := newStore()
		store.failures = map[string]error{step: failure}
		_, err := settings.Update(t.Context(), store, "", func(p *settings.Plan) error {
			p.Stage(settings.Change{Key: "a", Value: []byte("1")})
			p.AfterCommit(func(context.Context, *settings.Result) error { return store.recordCall("follow-up") })
			return store.recordCall("stage")
		})
		if attempts := store.countCalls("stage"); !errors.Is(err, failure) || attempts != 1 {
			t.Errorf("Update with a failing %s returns %v after %d attempts, want %v after 1", step, err, attempts, failure)
		}
	}
}

// keyOrderStore records the keys of a commit.
type keyOrderStore struct {
	settings.EmptyStore
	keys []string
}

func (s *keyOrderStore) Change(_ context.Context, _ string, changes ...settings.Change) (bool, error) {
	for _, c := range changes {
		s.keys = append(s.keys, c.Key)
	}
	return true, nil
}

func TestUpdateCommitsEachKeyOnceInOrder(t *testing.T) {
	var store keyOrderStore
	_, err := settings.Update(t.Context(), &store, "", func(p *settings.Plan) error {
		for key := range strings.SplitSeq("qwertyuiopq", "") {
			p.Stage(settings.Change{Key: key})
		}
		return nil
	})
	if got, want := strings.Join(store.keys, ""), "eiopqrtuwy"; got != want || err != nil {
		t.Errorf("Update commits the keys %q and returns %v, want %q", got, err, want)
	}
}

func TestPlanListsStagedChangesOverItsSnapshot(t *testing.T) {
	const stored = "n/b=1@1 n/d=2@1"
	for _, tc := range []struct {
		name    string
		changes []settings.Change
		want    string
	}{
		{"nothing", nil, stored},
		{"new first key", []settings.Change{{Key: "n/a", Value: []byte("3"), If: new(uint64(0))}}, "n/a=3@0 " + stored},
		{"unconditional new key", []settings.Change{{Key: "n/c", Value: []byte("3")}}, "n/b=1@1 n/c=3@0 n/d=2@1"},
		{"replacement", []settings.Change{{Key: "n/b", Value: []byte("3"), If: new(uint64(1))}}, "n/b=3@1 n/d=2@1"},
		{"empty value", []settings.Change{{Key: "n/b", Value: []byte{}, If: new(uint64(1))}}, "n/b=@1 n/d=2@1"},
		{"deletion", []settings.Change{{Key: "n/b"}}, "n/d=2@1"},
		{"other prefixes", []settings.Change{{Key: "nn/a", Value: []byte("3")}, {Key: "o/n/a", Value: []byte("3")}}, stored},
		{
			"deletion and new value",
			[]settings.Change{{Key: "n/b", If: new(uint64(1))}, {Key: "n/b", Value: []byte("3"), If: new(uint64(0))}},
			"n/b=3@1 n/d=2@1",
		},
	} {
		p := settings.NewPlan(newStore("n/b", "1", "n/d", "2", "o/a", "9"))
		p.Stage(tc.changes...)
		if got, err := p.List("n/"); formatRecords(got) != tc.want || err != nil {
			t.Errorf("%s: List returns %q, %v; want %q", tc.name, formatRecords(got), err, tc.want)
		}
		if got, err := p.ListStored("n/"); formatRecords(got) != stored || err != nil {
			t.Errorf("%s: ListStored returns %q, %v; want %q", tc.name, formatRecords(got), err, stored)
		}
	}
}

func TestPlanReadsEachPrefixOnce(t *testing.T) {
	store := newStore("n/a", "1")
	p := settings.NewPlan(store)
	for prefix, want := range map[string]string{"n/": "n/a=1@1", "empty/": ""} {
		store.failingCall = len(store.calls) + 1
		if _, err := p.List(prefix); !errors.Is(err, errInjected) {
			t.Errorf("List of %s from a failing store returns %v, want %v", prefix, err, errInjected)
		}
		if got, err := p.List(prefix); formatRecords(got) != want || err != nil {
			t.Errorf("List of %s after a failed read returns %q, %v; want %q", prefix, formatRecords(got), err, want)
		}

		store.write(prefix+"a", "2")
		if got, err := p.List(prefix); formatRecords(got) != want || err != nil {
			t.Errorf("List of %s after a concurrent change returns %q, %v; want still %q", prefix, formatRecords(got), err, want)
		}
	}
}

func TestSecondChangeOfAKeyKeepsTheFirstCondition(t *testing.T) {
	current := new(uint64(1))
	stale := new(uint64(7))
	for _, tc := range []struct {
		name          string
		first, second *uint64
		wantErr       error
		wantContent   string
	}{
		{"current, then stale", current, stale, nil, "a=second"},
		{"none, then stale", nil, stale, nil, "a=second"},
		{"stale, then current", stale, current, oci.ErrConflict, "a=stored"},
		{"stale, then none", stale, nil, oci.ErrConflict, "a=stored"},
	} {
		store := newStore("a", "stored")
		_, err := settings.Update(t.Context(), store, "", func(p *settings.Plan) error {
			p.Stage(settings.Change{Key: "a", Value: []byte("first"), If: tc.first})
			p.Stage(settings.Change{Key: "a", Value: []byte("second"), If: tc.second})
			return nil
		})
		if !errors.Is(err, tc.wantErr) || store.content() != tc.wantContent {
			t.Errorf("%s: Update returns %v and leaves %q, want %v and %q", tc.name, err, store.content(), tc.wantErr, tc.wantContent)
		}
	}
}

func TestMergedResultIsEverywhereOnlyIfBothAre(t *testing.T) {
	for _, tc := range []struct{ first, next, want bool }{
		{true, true, true},
		{true, false, false},
		{false, true, false},
	} {
		result := settings.Result{Everywhere: tc.first, Warnings: []string{"a"}}
		result.Merge(settings.Result{Everywhere: tc.next, Warnings: []string{"b"}})
		if result.Everywhere != tc.want || !slices.Equal(result.Warnings, []string{"a", "b"}) {
			t.Errorf("merging %t into %t gives %+v, want %t with both warnings", tc.next, tc.first, result, tc.want)
		}
	}
}
