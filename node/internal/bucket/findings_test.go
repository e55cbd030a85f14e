package bucket

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// loseLayer lets this node find that the object is gone.
func (f *fixture) loseLayer() {
	deleteObject(f)
	f.ProbeObject(f.t.Context(), f.layer)
	f.runFor(time.Second)
	f.objectErr = nil
}

func (f *fixture) sendStep(step admin.BucketSaveStep) {
	f.t.Helper()
	f.must(f.ContinueSave(f.t.Context(), step))
}

func (f *fixture) wantUncheckedLoss(when string, want bool) {
	f.t.Helper()
	status := f.readStatus()
	if status.HasUncheckedLoss != want || status.IsFailing() != want || (want && !status.IsSaveDue) {
		f.t.Errorf("%s, the status is %+v, want an unchecked loss: %t", when, status, want)
	}
}

func TestLossCountsUntilASaveHasLookedForAllObjects(t *testing.T) {
	runSaved(t, "a running save goes on, but does not count", func(t *testing.T, f *fixture) {
		running := f.begin("s2")
		f.loseLayer()
		f.Service = New(f.cfg) // it knows only the metadata
		f.wantUncheckedLoss("after a restart", true)

		f.sendStep(admin.BucketSaveStep{ID: running.ID, End: &admin.BucketSaveEnd{SavedAt: running.BeganAt}})
		f.wantUncheckedLoss("after the save that ran meanwhile", true)

		f.sendStep(admin.BucketSaveStep{ID: f.begin("s3").ID, End: &admin.BucketSaveEnd{Failure: "no listing"}})
		f.wantUncheckedLoss("after a save that failed early", true)

		f.sendStep(admin.BucketSaveStep{ID: f.begin("s4").ID, End: &admin.BucketSaveEnd{SavedAt: time.Now()}})
		f.wantUncheckedLoss("after a whole save", false)
	})
	runSaved(t, "an incomplete snapshot counts", func(t *testing.T, f *fixture) {
		f.loseLayer()
		f.sendStep(admin.BucketSaveStep{ID: f.begin("s2").ID, Lifecycle: &admin.BucketLifecycle{}})
		f.wantUncheckedLoss("after the snapshot", false)
	})
	runSaved(t, "another loss during the check", func(t *testing.T, f *fixture) {
		f.loseLayer()
		checking := f.begin("s2")
		f.sendStep(admin.BucketSaveStep{ID: checking.ID, Verified: []digest.Digest{f.layer}})
		f.loseLayer()
		f.sendStep(admin.BucketSaveStep{ID: checking.ID, Lifecycle: &admin.BucketLifecycle{}})
		f.wantUncheckedLoss("after the snapshot", true)
	})
	runSaved(t, "the save has found the loss itself", func(t *testing.T, f *fixture) {
		deleteObject(f)
		f.sendStep(admin.BucketSaveStep{ID: f.begin("s2").ID, Suspects: []digest.Digest{f.layer}})
		f.wantUncheckedLoss("after its step", false)
	})
	runSaved(t, "--verify has found it", func(t *testing.T, f *fixture) {
		f.object = "LAYER"
		f.sendStep(admin.BucketSaveStep{Unreadable: map[digest.Digest]string{f.layer: "wrong bytes"}})
		f.runFor(time.Second)
		f.wantUncheckedLoss("after the examination", false)
	})
	runSaved(t, "no save has begun since a take-over", func(t *testing.T, old *fixture) {
		backup, err := old.catalog.Backup(t.Context())
		old.must(err)
		defer backup.Close()

		f := newFixture(t)
		f.must(f.TakeOver(t.Context(), backup, time.Now(), admin.BucketTakeOver{Bucket: admin.Bucket{URL: "s3://one"}}))
		f.loseLayer()
		f.wantUncheckedLoss("after the examination", true)
	})
}

// namingReader is a fixture whose object announces the expiry by a rule.
type namingReader struct {
	fixtureReader
	rule *string
}

func (r namingReader) ProbeBlobIgnoring(ctx context.Context, d digest.Digest, size int64, rules []string) (int64, bool, error) {
	stored, _, err := r.ProbeBlob(ctx, d, size)
	return stored, !slices.Contains(rules, *r.rule), err
}

func TestNodeIgnoresTheExpiryByAHarmlessRule(t *testing.T) {
	runSaved(t, "and by no other", func(t *testing.T, f *fixture) {
		rule := "old"
		f.cfg.NewReader = func(admin.Bucket) (Reader, error) { return namingReader{fixtureReader{f}, &rule}, nil }
		f.Service = New(f.cfg)
		if f.confirmLayer() {
			t.Error("the object is confirmed before a saver has read the rule")
		}
		f.runFor(time.Second)
		if obstacle := f.findObstacle(t.Context(), f.current()); !strings.Contains(obstacle, "would not keep") {
			t.Errorf("without a saver, a full disk gives %q, want a refusal", obstacle)
		}

		status, err := f.Poll(t.Context(), admin.BucketSaverReady)
		f.must(err)
		if obstacle := f.findObstacle(t.Context(), f.current()); !status.HasUncheckedExpiry || obstacle != "" {
			t.Errorf("a saver gets %+v, and a full disk gives %q, want a save for which pushes wait", status, obstacle)
		}

		harmless := &admin.BucketLifecycle{AreRulesKnown: true, Rules: admin.BucketRules{State: admin.BucketRulesHarmless}}
		f.sendStep(admin.BucketSaveStep{ID: f.begin("s2").ID, Lifecycle: harmless, HarmlessRules: []string{"old"}})
		f.runFor(2 * checkInterval)
		if !f.confirmLayer() || f.readStatus().Rules != harmless.Rules {
			t.Errorf("after the saver's verdict the status is %+v, want a confirmed object and harmless rules", f.readStatus())
		}

		rule = "monthly"
		if f.confirmLayer() {
			t.Error("the object is confirmed, although another rule announces its expiry")
		}
	})
}

func TestVerdictOnTheRules(t *testing.T) {
	runSaved(t, "of an older saver", func(t *testing.T, f *fixture) {
		for rule, want := range map[string]admin.BucketRulesState{"": "", "monthly": admin.BucketRulesHarmful} {
			f.sendStep(admin.BucketSaveStep{ID: f.begin("s2").ID, Lifecycle: &admin.BucketLifecycle{AreRulesKnown: true, Rule: rule}})
			if got := f.readStatus().Rules.State; got != want {
				t.Errorf("the rule %q without a verdict gives %q, want %q", rule, got, want)
			}
		}
	})
	runSaved(t, "with the longest texts", func(t *testing.T, f *fixture) {
		long := strings.Repeat("<", 9999)
		found := &admin.BucketLifecycle{AreRulesKnown: true, Rule: long, Rules: admin.BucketRules{State: admin.BucketRulesUnknown, Reason: long}}
		names := slices.Repeat([]string{"<<<"}, 1000)
		f.sendStep(admin.BucketSaveStep{ID: f.begin("s2").ID, Lifecycle: found, HarmlessRules: names, End: &admin.BucketSaveEnd{Failure: long}})

		status := f.readStatus()
		if status.Rules.Reason == "" || Redact(&status).Rules.Reason != "" {
			t.Errorf("the reason is %q, want one that only administrators see", status.Rules.Reason)
		}
	})
}
