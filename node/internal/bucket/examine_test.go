package bucket

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const digits = "0123456789"

func TestExaminationReadsWhatTheFaultCallsFor(t *testing.T) {
	runWithServers(t, "of one object", func(t *testing.T, f *serverFixture) {
		d := f.addSaved(digits)
		sound, wrong := fakeObject{content: digits}, fakeObject{content: "x123456789"}
		inRange, inContent := fault{Check: checkRange, Offset: 3}, fault{Check: checkContent}
		failsAt := func(offset int64) fault { return fault{Cause: anyCause, Check: checkContent, Offset: offset} }
		for _, row := range []struct {
			name         string
			object       fakeObject
			known, want  fault
			wantRequests string
		}{
			{"a failed probe", sound, fault{}, fault{}, "probe 10"},
			{"a failed range", wrong, inRange, fault{}, "probe 10, open 3"},
			{"a range that failed at once", wrong, fault{Check: checkRange}, fault{}, "probe 10, open 0"},
			{"wrong bytes once", sound, inContent, fault{}, "probe 10, open 0"},
			{"repeated failures", sound, failsAt(1), fault{}, "probe 10, open 1, open 0"},
			{"wrong bytes again", wrong, inContent, fault{Cause: anyCause, Check: checkContent, IsGone: true}, "probe 10, open 0"},
			{"a refused probe", fakeObject{probeErr: errRefused}, inRange, fault{Cause: anyCause, Check: checkRange, Offset: 3}, "probe 10"},
			{"a refused read", fakeObject{content: digits, openErr: errRefused}, inRange, failsAt(3), "probe 10, open 3"},
			{"a range that is cut again", fakeObject{content: digits, cutAt: 5}, inRange, failsAt(5), "probe 10, open 3, open 5"},
			{"content that is cut", fakeObject{content: digits, cutAt: 1}, inContent, failsAt(1), "probe 10, open 0, open 1"},
			{"a bad link", fakeObject{content: digits, maxResponse: 4}, inContent, fault{}, "probe 10, open 0, open 4, open 8"},
			{"a proxy's page", fakeObject{content: digits, declaredSize: 9}, inRange, failsAt(3), "probe 10, open 3"},
			{"an expiry", fakeObject{content: digits, expires: true}, inRange, fault{Cause: anyCause, Expires: true}, "probe 10, open 3"},
		} {
			f.server.objects[d] = &row.object
			got := withAnyCause(f.examineObject(t.Context(), f.current(), d, row.known))

			if requests := f.server.takeRequests(); got != row.want || requests != row.wantRequests || f.server.openBodies != 0 {
				t.Errorf("%s: %+v after %q, with %d open bodies; want %+v after %q", row.name, got, requests, f.server.openBodies, row.want, row.wantRequests)
			}
		}

		f.noticeMarker(errRefused)
		for blob, want := range map[digest.Digest]fault{d: {Cause: errRefused.Error(), Check: checkRange, Offset: 3}, f.addBlob("unmarked"): {}} {
			if got := f.examineObject(t.Context(), f.current(), blob, inRange); got != want || len(f.server.requests) > 0 {
				t.Errorf("in an outage: %+v after %q, want %+v and no request", got, f.server.requests, want)
			}
		}
	})
	runWithServers(t, "only the content refutes a size that a manifest claims", func(t *testing.T, f *serverFixture) {
		d := f.mark(f.addUnlinked(digits, 9))
		for content, wantGone := range map[string]bool{digits: false, "x123456789": true} {
			f.server.objects[d].content = content
			if got := f.examineObject(t.Context(), f.current(), d, fault{}); got.IsGone != wantGone || (got.Cause != "") != wantGone {
				t.Errorf("the object %q gives %+v, want it gone: %t", content, got, wantGone)
			}
		}
	})
	runWithServers(t, "a range keeps its length over broken responses", func(t *testing.T, f *serverFixture) {
		d := f.addSaved(digits)
		f.server.objects[d].maxResponse = 2
		var got strings.Builder
		if _, err := f.copyRange(t.Context(), f.current(), &got, d, 1, 5); got.String() != "12345" || err != nil {
			t.Errorf("five bytes from 1 are %q, %v; want 12345", got.String(), err)
		}
	})
}

func TestLossIsNotedBeforeItsMarkGoes(t *testing.T) {
	gone := newFault(fs.ErrNotExist, checkLastByte, 0)
	for _, row := range []struct {
		name       string
		isLastCopy bool
		probeErr   error
		recorded   fault
		onLossErr  error
		wantLosses int
		wantMark   bool
		wantFault  fault
	}{
		{name: "a new loss", probeErr: fs.ErrNotExist, wantLosses: 1},
		{name: "a loss after a refusal", probeErr: fs.ErrNotExist, recorded: fault{Cause: "refused"}, wantLosses: 1},
		{name: "a loss that cannot be noted", probeErr: fs.ErrNotExist, onLossErr: errRefused, wantLosses: 1, wantMark: true},
		{name: "a recorded loss", probeErr: fs.ErrNotExist, recorded: gone},
		{name: "a loss that a saver has found", probeErr: fs.ErrNotExist, recorded: fault{Cause: saverCausePrefix + " it"}},
		{name: "a lost last copy", isLastCopy: true, probeErr: fs.ErrNotExist, wantLosses: 1, wantMark: true, wantFault: gone},
		{name: "a refusal", probeErr: errRefused, wantMark: true, wantFault: fault{Cause: errRefused.Error()}},
		{name: "a recovery", recorded: fault{Cause: "refused"}, wantMark: true},
	} {
		runWithServers(t, row.name, func(t *testing.T, f *serverFixture) {
			f.addMember("a", &memberReport{})
			sound, d := f.addSaved("sound"), f.addBlob(digits)
			if row.isLastCopy {
				f.addLastCopy(digits)
			}
			f.mark(d)
			f.server.objects[d].probeErr = row.probeErr
			f.recordFault(d, row.recorded)
			f.noteFailure(t.Context(), f.current(), d, fault{Cause: "failed"})
			f.clearEvents()

			losses := 0
			err := f.examineObjects(t.Context(), f.current(), []digest.Digest{d, sound}, func(context.Context, *target) error {
				if f.Has(d) {
					losses++
				}
				return row.onLossErr
			})

			if !errors.Is(err, row.onLossErr) || losses != row.wantLosses {
				t.Errorf("%v after %d losses beside a mark, want %v after %d", err, losses, row.onLossErr, row.wantLosses)
			}
			if got := f.recordedFault(d); f.Has(d) != row.wantMark || got != row.wantFault || !f.Has(sound) {
				t.Errorf("marked: %t with %+v, want %t with %+v, and the other mark unchanged", f.Has(d), got, row.wantMark, row.wantFault)
			}
			isSuspect := f.current().suspects.find(d).Cause != ""
			if isSuspect != (row.wantMark && row.probeErr != nil) || f.hasOtherHeardNews() == row.wantMark {
				t.Errorf("suspect: %t, and the member heard %+v; want a suspect while a failing object is marked, and news of a lost mark", isSuspect, f.otherHeard)
			}
		})
	}
}

func TestFailureCountsOnlyBesideAMarkerThatIsReadAfterIt(t *testing.T) {
	runWithServers(t, "an empty server", func(t *testing.T, f *serverFixture) {
		sound, lost := f.addSaved("sound"), f.addSaved("lost")
		delete(f.server.objects, lost)
		f.server.markerErr = fs.ErrNotExist

		if err := f.examineObjects(t.Context(), f.current(), []digest.Digest{sound}, nil); err != nil {
			t.Errorf("a sound object gives %v, want no read of the marker", err)
		}
		err := f.examineObjects(t.Context(), f.current(), []digest.Digest{sound, lost}, nil)
		if !errors.Is(err, oci.ErrUnavailable) || !f.Has(lost) || f.recordedFault(lost) != (fault{}) {
			t.Errorf("a missing object gives %v, marked: %t; want ErrUnavailable and no change", err, f.Has(lost))
		}
	})
}

func TestDamagedLastCopyIsReadUntilThisNodeAndTheMeshAgree(t *testing.T) {
	damaged := newFault(errDamaged, checkContent, 0)
	for name, row := range map[string]struct {
		recorded, local fault
		wantRead        bool
	}{
		"both":                    {damaged, damaged, false},
		"only the mesh":           {damaged, fault{}, true},
		"only this node":          {fault{}, damaged, true},
		"the mesh has its size":   {newFault(errDamaged, checkLastByte, 0), damaged, true},
		"the mesh has cut bodies": {newFault(errRefused, checkContent, 0), damaged, true},
	} {
		runWithServers(t, name, func(t *testing.T, f *serverFixture) {
			d := f.mark(f.addLastCopy(digits))
			f.server.objects[d].content = "x123456789"
			f.recordFault(d, row.recorded)
			f.current().suspects.add(d, suspect{fault: row.local})

			f.must(f.examineObjects(t.Context(), f.current(), []digest.Digest{d}, nil))

			if isRead := len(f.server.requests) > 0; isRead != row.wantRead || f.recordedFault(d) != damaged {
				t.Errorf("read: %t, recorded: %+v; want %t and %+v", isRead, f.recordedFault(d), row.wantRead, damaged)
			}
		})
	}
}

func TestOnlyAChangedFindingIsNews(t *testing.T) {
	runWithServers(t, "of one object", func(t *testing.T, f *serverFixture) {
		const asOf = 7
		refused, reworded := fault{Cause: "refused"}, fault{Cause: "refused at another port"}
		cut, expiring := fault{Cause: "cut", Check: checkContent}, fault{Cause: "expires", Expires: true}
		for _, row := range []struct {
			name                        string
			local                       suspect
			known, found, recorded      fault
			want                        suspect
			wantNews, wantWake, wantDue bool
			wantRecounts                int
		}{
			{name: "a local recovery", local: suspect{fault: refused}, known: refused, wantWake: true, wantDue: true, wantRecounts: 1},
			{name: "a recorded recovery", known: cut, local: suspect{fault: cut}, recorded: cut, wantNews: true, wantWake: true, wantRecounts: 1},
			{name: "a worse failure meanwhile", local: suspect{fault: cut}, known: refused, recorded: refused, want: suspect{fault: cut}},
			{name: "a new fault", found: refused, want: suspect{refused, asOf, false}, wantNews: true, wantDue: true, wantRecounts: 1},
			{name: "one that was told before", local: suspect{refused, 0, true}, known: refused, found: refused, want: suspect{refused, asOf, true}},
			{name: "other words", local: suspect{fault: refused}, found: reworded, recorded: refused, want: suspect{reworded, asOf, true}},
			{name: "a worse fault", local: suspect{fault: cut}, found: cut, recorded: refused, want: suspect{cut, asOf, true}, wantNews: true},
			{name: "the same expiry", local: suspect{expiring, 0, true}, known: expiring, found: expiring, want: suspect{expiring, asOf, true}},
			{
				name: "a recovery with an expiry", local: suspect{cut, 0, true}, known: cut, found: expiring, want: suspect{expiring, asOf, false},
				wantNews: true, wantWake: true, wantDue: true, wantRecounts: 2,
			},
		} {
			d, target := digest.FromString(row.name), f.current()
			if row.local.Cause != "" {
				target.suspects.add(d, row.local)
			}
			f.clearEvents()

			isNews := f.applyExamination(target, examination{d, row.known, row.found}, row.recorded, asOf)

			if got := target.suspects.find(d); isNews != row.wantNews || got != row.want {
				t.Errorf("%s: news: %t, suspect %+v; want %t and %+v", row.name, isNews, got, row.wantNews, row.want)
			}
			isDue := f.takeCheckDue()
			if !slices.Equal(slices.Concat(f.recounts...), slices.Repeat([]digest.Digest{d}, row.wantRecounts)) || (f.wakes > 0) != row.wantWake || isDue != row.wantDue {
				t.Errorf("%s: recounts %v, %d passes, check due: %t; want %d, %t and %t", row.name, f.recounts, f.wakes, isDue, row.wantRecounts, row.wantWake, row.wantDue)
			}
		}
	})
}

func TestFaultsReachTheMembers(t *testing.T) {
	runWithServers(t, "through the metadata", func(t *testing.T, f *serverFixture) {
		f.addMember("a", &memberReport{})
		d, cut := f.addSaved(digits), fault{Cause: "cut", Check: checkRange, Offset: 3}
		faults := map[digest.Digest]fault{d: cut}
		f.clearEvents()

		asOf := f.catalog.Applied()
		f.must(f.shareFaults(t.Context(), f.current(), nil, asOf))
		f.must(f.shareFaults(t.Context(), f.current(), faults, asOf))

		wantHeard, wantRecorded := memberRequest{HasFindings: true}, cut
		if got := f.recordedFault(d); !reflect.DeepEqual(f.otherHeard, []memberRequest{wantHeard}) || got != wantRecorded {
			t.Errorf("the member heard %+v, and %+v is recorded; want %+v and %+v", f.otherHeard, got, wantHeard, wantRecorded)
		}
		if got, want := f.current().suspects.find(d), (suspect{cut, asOf, true}); got != want {
			t.Errorf("the suspect is %+v, want %+v", got, want)
		}
	})
	runWithServers(t, "the end of one has the others checked", func(t *testing.T, f *serverFixture) {
		d := f.addSaved(digits)
		f.must(f.shareFaults(t.Context(), f.current(), map[digest.Digest]fault{d: {}}, f.catalog.Applied()))
		if isDue, suspects := f.takeCheckDue(), f.current().suspects.listFaults(); !isDue || len(suspects) > 0 {
			t.Errorf("check due: %t, suspects: %v; want a check and none", isDue, suspects)
		}
	})
}

// findContentRankedFirstBy returns the content of a blob for which the member id acts.
func (f *serverFixture) findContentRankedFirstBy(id, prefix string) string {
	for content := prefix; ; content += "." {
		if f.cfg.Ring().Rank(digest.FromString(content))[0].ID == id {
			return content
		}
	}
}

func TestEachRoundRetriesAFewFaultsOfThisNode(t *testing.T) {
	runWithServers(t, "beside its own suspects", func(t *testing.T, f *serverFixture) {
		f.addMember("a", &memberReport{})
		addFaulty := func(id, prefix string) digest.Digest {
			d := f.addSaved(f.findContentRankedFirstBy(id, prefix))
			f.server.objects[d].probeErr = errRefused
			f.recordFault(d, fault{Cause: "refused"})
			return d
		}
		wantProbes := func(what string, want int) {
			t.Helper()
			f.clearEvents()
			f.examineSuspects(t.Context(), f.current())
			if len(f.server.requests) != want {
				t.Errorf("with %s, a round sends %q, want %d probes", what, f.server.requests, want)
			}
		}

		ofOther := addFaulty(otherNodeID, "other")
		wantProbes("a fault of another member", 0)
		addFaulty(f.cfg.ID, "own")
		wantProbes("one of its own", 1)
		wantProbes("one that is also a suspect", 1)
		for i := range retriesPerRound + 1 {
			addFaulty(f.cfg.ID, fmt.Sprint(i))
		}
		wantProbes("many faults", 1+retriesPerRound)

		for _, isSelfDown := range []bool{false, true} {
			f.cfg.Ring = func() *ring.Ring {
				return ring.New([]ring.Node{{ID: f.cfg.ID, Zone: "a", Weight: 1, Down: isSelfDown}, {ID: otherNodeID, Zone: "a", Weight: 1, Down: true}}, 2)
			}
			if !f.ranksFirst(ofOther) {
				t.Errorf("this node (down: %t) leaves an object to a member that is down, want it to act", isSelfDown)
			}
		}
	})
}
