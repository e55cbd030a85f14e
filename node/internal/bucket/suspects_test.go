package bucket

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestSuspectIsNewsOnlyIfItNeedsAStricterCheck(t *testing.T) {
	failed := func(check objectCheck, asOf uint64, isShared bool) suspect {
		return suspect{fault: newFault(errRefused, check, 0), asOf: asOf, isShared: isShared}
	}
	var set suspectSet
	for _, step := range []struct {
		name        string
		found, want suspect
		wantNews    bool
	}{
		{name: "a first failure", found: failed(checkLastByte, 2, false), want: failed(checkLastByte, 2, false), wantNews: true},
		{name: "an earlier one", found: failed(checkLastByte, 1, false), want: failed(checkLastByte, 2, false)},
		{name: "telling the members", found: failed(checkLastByte, 2, true), want: failed(checkLastByte, 2, true)},
		{name: "a later one", found: failed(checkLastByte, 3, false), want: failed(checkLastByte, 3, true)},
		{name: "a graver one", found: failed(checkContent, 3, false), want: failed(checkContent, 3, false), wantNews: true},
		{name: "a lesser one", found: failed(checkRange, 4, false), want: failed(checkContent, 4, false)},
	} {
		isNews := set.add("d", step.found)

		if got := set.find("d"); got != step.want || isNews != step.wantNews {
			t.Errorf("%s gives %+v, and is news: %t; want %+v and %t", step.name, got, isNews, step.want, step.wantNews)
		}
	}
}

func TestFullSetOfSuspectsAdmitsOnlyGraverFaults(t *testing.T) {
	var set suspectSet
	for _, step := range []struct {
		check objectCheck
		want  int
	}{
		{check: checkLastByte, want: maxSuspects},
		{check: checkRange, want: 2 * maxSuspects},
		{check: checkContent, want: 3*maxSuspects + 1},
	} {
		admitted := len(set.listFaults())
		for i := range maxSuspects + 1 {
			if set.add(digest.Digest(fmt.Sprint(step.check, "-", i)), suspect{fault: newFault(errRefused, step.check, 0)}) {
				admitted++
			}
		}

		if got := len(set.listFaults()); got != step.want || admitted != got {
			t.Errorf("after failures with the check %d, the set has %d suspects of which %d were news, want %d", step.check, got, admitted, step.want)
		}
	}

	if !set.add("0-0", suspect{fault: newFault(errRefused, checkRange, 0)}) {
		t.Error("a full set ignores a graver fault of one of its suspects, want it noted")
	}
}

func TestAllNewSuspectsAndAFewOthersAreDue(t *testing.T) {
	const each = 10 * retriesPerRound
	var set suspectSet
	for i := range 2 * each {
		set.add(digest.Digest(fmt.Sprint(i)), suspect{isShared: i < each})
	}

	if got, want := len(set.listDue()), each+retriesPerRound; got != want {
		t.Errorf("%d of %d new and as many shared suspects are due, want %d", got, each, want)
	}
}

func TestOnlyALaterMarkClearsASuspect(t *testing.T) {
	runWithServers(t, "when a save ends", func(t *testing.T, f *serverFixture) {
		replaced, faulty := f.addSaved("replaced"), f.addBlob("faulty")
		save := f.begin("s2")
		f.SuspectObject(replaced)
		f.sendStep(admin.BucketSaveStep{ID: save.ID, Verified: []digest.Digest{replaced, faulty}})
		f.SuspectObject(faulty)
		f.SuspectObject(f.addBlob("unsaved"))
		f.clearEvents()

		for range 2 {
			f.answerMember(t.Context(), memberRequest{HasNews: true})
		}

		if got := slices.Collect(maps.Keys(f.current().suspects.listFaults())); !slices.Equal(got, []digest.Digest{faulty}) {
			t.Errorf("the suspects are %v, want only %s, which has failed since its mark", got, faulty)
		}
		if want := [][]digest.Digest{{replaced}}; !reflect.DeepEqual(f.recounts, want) {
			t.Errorf("%v are recounted, want %v", f.recounts, want)
		}
	})
	runFixture(t, "no bucket has none", func(t *testing.T, f *fixture) {
		f.SuspectObject(f.layer)
		if f.HasFault(t.Context()) {
			t.Error("wrong bytes are a fault of the bucket, want none without a bucket")
		}
	})
}

func TestObjectWithWrongBytesIsExaminedFromItsStart(t *testing.T) {
	runSaved(t, "because it may have no second byte", func(t *testing.T, f *fixture) {
		f.SuspectObject(f.layer)

		if got := f.current().suspects.find(f.layer); got.Check != checkContent || got.Offset != 0 {
			t.Errorf("the suspect is %+v, want a check of its content from offset 0", got)
		}
	})
}
