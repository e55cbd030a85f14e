package bucket

import (
	"maps"
	"reflect"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestMergedFaultNeedsTheCheckOfBoth(t *testing.T) {
	const near = checkedRangeSize / 2
	older := func(check objectCheck, offset int64) fault {
		return fault{Cause: "older", Check: check, Offset: offset}
	}
	newer := func(check objectCheck, offset int64) fault {
		return fault{Cause: "newer", Check: check, Offset: offset}
	}
	for _, row := range []struct {
		name               string
		older, newer, want fault
	}{
		{"no newer fault", older(checkLastByte, 0), fault{}, older(checkLastByte, 0)},
		{"a lesser check", older(checkRange, 5), newer(checkLastByte, 0), older(checkRange, 5)},
		{"the same check", older(checkContent, 5), newer(checkContent, 9), newer(checkContent, 9)},
		{"a first range", older(checkLastByte, 0), newer(checkRange, near+1), newer(checkRange, near+1)},
		{"content after a range", older(checkRange, 5), newer(checkContent, 9), newer(checkContent, 9)},
		{"a later range nearby", older(checkRange, 5), newer(checkRange, 5+near), newer(checkRange, 5)},
		{"an earlier range nearby", older(checkRange, 5+near), newer(checkRange, 5), newer(checkRange, 5)},
		{"a later range far away", older(checkRange, 5), newer(checkRange, 6+near), newer(checkContent, 6+near)},
		{"an earlier range far away", older(checkRange, 6+near), newer(checkRange, 5), newer(checkContent, 5)},
	} {
		if got := row.older.merge(row.newer); got != row.want {
			t.Errorf("%s gives %+v, want %+v", row.name, got, row.want)
		}
	}
}

func TestEveryKnownRuleKeepsTheBlobsOnTheDisks(t *testing.T) {
	runWithServers(t, "any node that has seen it", func(t *testing.T, f *serverFixture) {
		d, other := f.addSaved("one"), f.addSaved("other")
		f.recordFault(other, fault{Cause: "refused"})
		harmless := admin.BucketRules{State: admin.BucketRulesHarmless}
		unknown := admin.BucketRules{State: admin.BucketRulesUnknown, Reason: "denied"}
		expiring := fault{Cause: "expires", Expires: true}
		for _, row := range []struct {
			name                        string
			lifecycle                   admin.BucketLifecycle
			fault                       fault
			wantRelieved, wantUnchecked bool
			wantState                   admin.BucketRulesState
		}{
			{"harmless rules", admin.BucketLifecycle{Rules: harmless}, fault{}, true, false, admin.BucketRulesHarmless},
			{"a named rule", admin.BucketLifecycle{Rule: "monthly", Rules: harmless}, fault{}, false, false, admin.BucketRulesHarmful},
			{"an expiry that a saver saw", admin.BucketLifecycle{IsAnnounced: true, Rules: unknown}, fault{}, false, false, admin.BucketRulesUnknown},
			{"an expiry that a node saw", admin.BucketLifecycle{Rules: harmless}, expiring, false, true, admin.BucketRulesUnknown},
			{"an expiry that both saw", admin.BucketLifecycle{IsAnnounced: true}, expiring, false, false, admin.BucketRulesHarmful},
		} {
			f.recordFault(d, row.fault)
			f.editRecord(func(r *saveRecord) { r.Lifecycle = row.lifecycle })

			found, isRelieved := f.currentFindings(f.current()), f.RelievedZones(d) != nil
			if isRelieved != row.wantRelieved || found.hasUncheckedExpiry != row.wantUnchecked || found.rules.State != row.wantState {
				t.Errorf("%s: relieved: %t with %+v; want %t, an unchecked expiry: %t, and %q", row.name, isRelieved, found, row.wantRelieved, row.wantUnchecked, row.wantState)
			}
		}
	})
	runWithServers(t, "and so do unreadable findings", func(t *testing.T, f *serverFixture) {
		d := f.addSaved("one")
		f.must(f.catalog.RecordBucketFaults(t.Context(), map[digest.Digest][]byte{d: []byte("{")}, f.catalog.Applied()))
		if f.ProbeObject(t.Context(), d) || !f.HasFault(t.Context()) {
			t.Error("beside a finding that is no JSON, the object is confirmed or the bucket sound; want neither")
		}
	})
}

func TestRepairHearsOfChangedFindings(t *testing.T) {
	runWithServers(t, "and of nothing else", func(t *testing.T, f *serverFixture) {
		d := f.addSaved("one")
		for _, step := range []struct {
			name  string
			fault fault
			want  [][]digest.Digest
		}{
			{"a new fault", fault{Cause: "refused"}, [][]digest.Digest{{d}}},
			{"another cause", fault{Cause: "cut"}, nil},
			{"its end", fault{}, [][]digest.Digest{{d}}},
			{"an expiry", fault{Cause: "expires", Expires: true}, [][]digest.Digest{nil}},
		} {
			f.clearEvents()
			f.recordFault(d, step.fault)
			if !reflect.DeepEqual(f.recounts, step.want) || f.wakes != len(step.want) {
				t.Errorf("%s: recounts %v and %d passes, want %v and a pass for each", step.name, f.recounts, f.wakes, step.want)
			}
		}
	})
}

func TestEveryFaultIsReported(t *testing.T) {
	runWithServers(t, "with the recorded cause", func(t *testing.T, f *serverFixture) {
		d, local := f.addSaved("one"), f.addSaved("other")
		target := f.current()
		wantReport := func(what, want string) {
			t.Helper()
			if got := f.describeObjectFaults(target); !strings.Contains(got, want) || (got == "") != (want == "") {
				t.Errorf("%s is reported as %q, want %q", what, got, want)
			}
		}

		wantReport("no fault", "")
		f.editRecord(func(r *saveRecord) { r.Lifecycle.Rule = "monthly" })
		wantReport("a rule", "monthly")
		f.editRecord(func(r *saveRecord) { r.Loss = lossFound })
		wantReport("a rule and a loss", "monthly")
		f.recordFault(d, fault{Cause: "as recorded"})
		wantReport("a rule and a fault", "monthly")
		f.editRecord(func(r *saveRecord) { r.Lifecycle.Rule = "" })
		wantReport("a fault and a loss", "as recorded")
		wantReport("the blob of a fault", admin.ShortDigest(d))

		target.suspects.add(d, suspect{fault: fault{Cause: "as seen here"}})
		target.suspects.add(local, suspect{fault: fault{Cause: "only here"}})
		want := map[digest.Digest]fault{d: {Cause: "as recorded"}, local: {Cause: "only here"}}
		if got := target.listFaults(f.currentFindings(target)); !maps.Equal(got, want) {
			t.Errorf("the faults are %v, want %v", got, want)
		}

		f.recordFault(d, fault{Cause: strings.Repeat("<", 9999)})
		if got := f.recordedFault(d).Cause; !strings.HasPrefix(got, strings.Repeat("<", maxFailureLength)+"…") {
			t.Errorf("a long cause is recorded with %d bytes, want its first %d", len(got), maxFailureLength)
		}
	})
}

func TestFirstQuestionReadsTheFindings(t *testing.T) {
	runSaved(t, "although it accepts old ones", func(t *testing.T, f *fixture) {
		if found := f.lastFindings(f.newTarget(f.current().Bucket)); found == nil {
			t.Error("a new target has no findings, want those of the metadata")
		}
	})
}
