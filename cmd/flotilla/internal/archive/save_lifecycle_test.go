package archive

import (
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestWhenARecordedRuleEnds(t *testing.T) {
	none, others := newFinding(admin.BucketRulesAbsent), newFinding(admin.BucketRulesHarmless)
	others.hasRules = true
	harmful := others
	harmful.Rule = "new"
	unclear := func(name string) lifecycleFinding {
		return lifecycleFinding{hasRules: true, unclearRules: []string{name}}
	}
	for name, row := range map[string]struct {
		recorded                 string
		found                    lifecycleFinding
		isSeaweedFS              bool
		wantRule                 string
		wantKnown, wantRewriting bool
		wantWarning              bool
	}{
		"it is removed":              {recorded: "old", found: none, wantKnown: true},
		"the rules are not read":     {recorded: "old", isSeaweedFS: true},
		"it has become unclear":      {recorded: "old", found: unclear("old")},
		"its name was shortened":     {recorded: "ol…", found: unclear("old")},
		"another one is unclear":     {recorded: "old", found: unclear("other"), wantKnown: true},
		"none was recorded":          {found: unclear("other")},
		"a harmful one is beside it": {recorded: "old", found: lifecycleFinding{BucketLifecycle: harmful.BucketLifecycle, unclearRules: []string{"old"}}, wantRule: "new", wantKnown: true},
		"objects keep its expiry":    {recorded: "old", found: none, isSeaweedFS: true, wantRule: "old", wantKnown: true, wantRewriting: true},
		"new objects get it too":     {recorded: "old", found: others, isSeaweedFS: true, wantRule: "old", wantKnown: true, wantWarning: true},
		"another one replaces it":    {recorded: "old", found: harmful, isSeaweedFS: true, wantRule: "new", wantKnown: true},
		"there never was one":        {found: none, isSeaweedFS: true, wantKnown: true},
	} {
		runInMemory(t, name, func(t *testing.T, b *memoryBucket) {
			b.save.LifecycleRule = row.recorded
			b.store.lifecycle = row.found
			b.store.lifecycle.doesExpiryOutlastRules = row.isSeaweedFS
			b.store.lifecycle.harmlessRules = []string{"versions"}
			b.rewritten = map[digest.Digest]bool{"earlier": true}

			must(0, b.reportLifecycle(t.Context()))

			step := b.mesh.steps[0]
			if got := step.Lifecycle; got.Rule != row.wantRule || got.AreRulesKnown != row.wantKnown || step.ID != "save" || len(step.HarmlessRules) != 1 {
				t.Errorf("the mesh hears %+v in %+v, want the rule %q, known rules: %t, and the harmless one", got, step, row.wantRule, row.wantKnown)
			}
			if b.needsRewriting != row.wantRewriting || b.rewritten["earlier"] != row.wantRewriting || (len(b.warnings) > 0) != row.wantWarning {
				t.Errorf("rewriting is due: %t after %v, with the warnings %q; want %t, and a warning: %t", b.needsRewriting, b.rewritten, b.warnings, row.wantRewriting, row.wantWarning)
			}
		})
	}
}

func TestRuleEndsOnlyOnceAllObjectsAreWrittenAgain(t *testing.T) {
	for name, row := range map[string]struct {
		change                        func(*memoryBucket)
		wantPuts                      int
		wantErr, wantFault, wantEnded bool
	}{
		"a sound one":       {change: func(*memoryBucket) {}, wantPuts: 1, wantEnded: true},
		"one that was done": {change: func(b *memoryBucket) { b.rewritten = map[digest.Digest]bool{digest.FromString("a"): true} }, wantEnded: true},
		"one that is gone":  {change: func(b *memoryBucket) { delete(b.store.files, nameOf("a")) }, wantEnded: true},
		"a damaged one":     {change: func(b *memoryBucket) { b.store.files[nameOf("a")] = []byte("A") }, wantErr: true, wantFault: true},
		"an emptied one":    {change: func(b *memoryBucket) { b.store.files[nameOf("a")] = nil }, wantErr: true, wantFault: true},
		"a new rule":        {change: func(b *memoryBucket) { b.store.lifecycle.hasRules = true }, wantPuts: 1, wantErr: true},
		"unknown rules":     {change: func(b *memoryBucket) { b.store.lifecycle.AreRulesKnown = false }, wantPuts: 1, wantErr: true},
		"a save is due":     {change: func(b *memoryBucket) { b.Interval = time.Millisecond }, wantPuts: 1, wantErr: true},
	} {
		runInMemory(t, name, func(t *testing.T, b *memoryBucket) {
			b.addOld(0, "a")
			b.store.lifecycle = newFinding(admin.BucketRulesAbsent)
			row.change(b)
			before := b.store.copyFiles()
			var puts []string
			b.store.before = func(operation, name string) error {
				if operation == "put" && (name == markerFile || !row.wantFault) {
					puts = append(puts, name)
					time.Sleep(time.Second)
				}
				return nil
			}

			err := b.rewriteObjects(t.Context())

			if want := []string{markerFile, nameOf("a")}[:1+row.wantPuts]; (err != nil) != row.wantErr || !slices.Equal(puts, want) || !reflect.DeepEqual(b.store.files, before) {
				t.Errorf("rewriting gives %v after writing %q; want an error: %t, and %q with the same content", err, puts, row.wantErr, want)
			}
			hasFault := slices.ContainsFunc(b.mesh.steps, func(s admin.BucketSaveStep) bool { return s.Unreadable[digest.FromString("a")] != "" })
			hasEnded := slices.ContainsFunc(b.mesh.steps, func(s admin.BucketSaveStep) bool { return s.Lifecycle != nil && s.Lifecycle.AreRulesKnown })
			if hasFault != row.wantFault || hasEnded != row.wantEnded || b.rewritten[digest.FromString("a")] == row.wantFault {
				t.Errorf("the mesh hears %+v after rewriting %v, want a fault: %t, and the rule's end: %t", b.mesh.steps, b.rewritten, row.wantFault, row.wantEnded)
			}
		})
	}
}

func TestObjectsAreWrittenAgainOnlyAfterASaveIsReported(t *testing.T) {
	for name, row := range map[string]struct {
		isEndRefused, isIncomplete bool
		wantEnds                   []string
	}{
		"with a pause after each": {wantEnds: []string{"saved", "saved", "saved", "saved"}},
		"a refused report":        {isEndRefused: true, wantEnds: []string{"saved", "failed"}},
		"an incomplete snapshot":  {isIncomplete: true, wantEnds: []string{"failed"}},
	} {
		runInMemory(t, name, func(t *testing.T, b *memoryBucket) {
			b.mesh.save.LifecycleRule = "old"
			b.mesh.save.PruningHeld = "a clone"
			b.store.lifecycle = newFinding(admin.BucketRulesAbsent)
			b.store.lifecycle.doesExpiryOutlastRules = true
			b.Fetch = fetching(archiveOf("a", "a", admin.BackupReport{}))
			if row.isIncomplete {
				b.Fetch = fetching(archiveOf("a", "a b", lacking("b")))
			}
			isRewritten := false
			b.store.before = func(operation, name string) error {
				if operation == "put" {
					isRewritten = isRewritten || name == markerFile
					time.Sleep(2 * b.Interval)
				}
				if steps := b.mesh.steps; operation == "ask" && row.isEndRefused && len(steps) > 0 && steps[len(steps)-1].End != nil {
					return errInjected
				}
				return nil
			}

			_, err := Save(t.Context(), b.store, b.SaveOptions)

			var ends []string
			for _, step := range b.mesh.steps {
				switch {
				case step.End == nil:
				case step.End.Failure != "":
					ends = append(ends, "failed")
				case !step.End.SavedAt.IsZero():
					ends = append(ends, "saved")
				}
			}
			if isSound := !row.isEndRefused && !row.isIncomplete; !slices.Equal(ends, row.wantEnds) || isRewritten != isSound || (err == nil) != isSound {
				t.Errorf("the save gives %v, reports %q and rewrites: %t; want %q, and success with rewriting: %t", err, ends, isRewritten, row.wantEnds, isSound)
			}
		})
	}
}

func TestLargestReadableBlobIsTheSampleForRules(t *testing.T) {
	runInMemory(t, "beside the harmless rules", func(t *testing.T, b *memoryBucket) {
		b.addOld(0, "a b c d e f g h large unreadable")
		b.writer.unreadable = map[digest.Digest]string{digest.FromString("unreadable"): "cut"}
		b.save.HarmlessRules = "old versions\nlogs"

		for range 20 { // the order of the blobs is random
			b.inspectLifecycle(t.Context())

			if want := `large 5 ["old versions" "logs"]`; b.store.inspected != want {
				t.Fatalf("the store is asked with %s, want %s", b.store.inspected, want)
			}
		}
	})
}
