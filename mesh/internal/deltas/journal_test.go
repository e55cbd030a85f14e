package deltas

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"io/fs"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
)

// listBases returns the baseList of ds.
func listBases(ds ...digest.Digest) baseList {
	return newBaseList(fullHolder{}.locate(context.Background(), ds))
}

// newDigests returns n valid digests.
func newDigests(prefix string, n int) (ds []digest.Digest) {
	for _, name := range nameLayers(prefix, n) {
		ds = append(ds, digest.FromString(string(name)))
	}
	return ds
}

// newPartialDelta returns a partialDelta that has saved content under label.
func newPartialDelta(t *testing.T, label deltaLabel, content string) *partialDelta {
	t.Helper()
	p := &partialDelta{isLoaded: true, journal: &memoryJournal{limit: 1 << 20}, limit: 100, label: label}
	if content == "" {
		return p
	}
	if err := p.save(t.Context(), []byte(content)); err != nil {
		t.Fatal(err)
	}
	return p
}

func TestSavedDeltaContinuesOnlyAtItsEnd(t *testing.T) {
	saved := deltaLabel{Base: listBases(newDigests("old", 1)...), Format: deltaFormat2, Node: "far", ID: "first", BlobOffset: 7}
	same := deltaLabel{Base: saved.Base, Format: saved.Format, Node: "other", ID: "second", BlobOffset: 9}
	otherBase, otherFormat := same, same
	otherBase.Base = listBases(newDigests("new", 1)...)
	otherFormat.Format = deltaFormat3

	for _, row := range []struct {
		name       string
		label      deltaLabel
		offset     int64
		isVerified bool
		want       error
	}{
		{"at the end", same, 4, false, nil},
		{"a byte early", same, 3, true, errMalformedDelta},
		{"a byte late", same, 5, true, errMalformedDelta},
		{"from another base", otherBase, 4, false, errMalformedDelta},
		{"in another format", otherFormat, 4, false, errMalformedDelta},
		{"from another base, with the same hash", otherBase, 4, true, nil},
	} {
		p := newPartialDelta(t, saved, "abcd")
		err := p.resumeOrRestartAt(row.label, row.offset, row.isVerified)

		wantLabel := saved
		if row.want == nil {
			wantLabel = row.label
			wantLabel.BlobOffset = saved.BlobOffset
		}
		if !errors.Is(err, row.want) || p.label != wantLabel {
			t.Errorf("resuming %s: %v with %+v, want %v with %+v", row.name, err, p.label, row.want, wantLabel)
		}
		if p.saved != 4 || p.restarts != 0 || p.discards != 0 {
			t.Errorf("resuming %s leaves %+v, want the four saved bytes and no restart", row.name, p)
		}
	}
}

func TestRestartCountsOnlyIfSavedBytesAreLost(t *testing.T) {
	label := deltaLabel{ID: "second", BlobOffset: 9}
	for content, wantRestarts := range map[string]int{"": 0, "a": 1} {
		p := newPartialDelta(t, deltaLabel{ID: "first", BlobOffset: 7}, content)
		err := p.resumeOrRestartAt(label, 0, false)

		want := partialDelta{isLoaded: true, journal: p.journal, sum: p.sum, limit: p.limit, label: label, restarts: wantRestarts, discards: 1}
		if err != nil || *p != want || p.journal.Size() != 0 {
			t.Errorf("a restart after %q: %v, %+v and %d bytes in the journal; want %+v and none", content, err, *p, p.journal.Size(), want)
		}
	}
}

func TestSaveStopsAtTheLimitAndAtAFullDisk(t *testing.T) {
	p := newPartialDelta(t, deltaLabel{ID: "first"}, "a")
	p.limit = 3
	journal := p.journal.(*memoryJournal)
	for _, step := range []struct {
		bytes     string
		room      int
		want      error
		wantSaved string
	}{
		{"bcd", 100, errDeltaNotSaved, "a"},
		{"x", 0, oci.ErrDiskFull, "a"},
		{"bc", 100, nil, "abc"},
		{"d", 100, errDeltaNotSaved, "abc"},
	} {
		journal.limit = len(journal.data) + step.room
		err := p.save(t.Context(), []byte(step.bytes))

		_, prefix := p.resumeMarks()
		isMarked := prefix.length == int64(len(step.wantSaved)) && prefix.sum == sha256.Sum256([]byte(step.wantSaved))
		if got := string(journal.data[p.start:]); !errors.Is(err, step.want) || got != step.wantSaved || !isMarked {
			t.Errorf("saving %q: %v, %q and the prefix %v; want %v and %q", step.bytes, err, got, prefix, step.want, step.wantSaved)
		}
	}

	if p.framing.isAtBoundary() {
		t.Error("after three bytes of a header the delta is at a boundary, want a resumption within its record")
	}

	withoutJournal := &partialDelta{limit: 100, label: deltaLabel{ID: "first"}}
	withoutJournal.discard()
	if err := withoutJournal.save(t.Context(), []byte("a")); !errors.Is(err, errDeltaNotSaved) || withoutJournal.label != (deltaLabel{}) {
		t.Errorf("saving without a journal: %v and %+v, want errDeltaNotSaved and no label", err, withoutJournal.label)
	}
}

func TestLaterDownloadUsesOnlyAValidJournal(t *testing.T) {
	journalOf := func(bases ...digest.Digest) string {
		label := deltaLabel{Base: listBases(bases...), Format: deltaFormat2, Node: "far", ID: "first", BlobOffset: 7}
		return string(newPartialDelta(t, label, "abc").journal.(*memoryJournal).data)
	}
	valid := journalOf(newDigests("old", 1)...)
	for _, row := range []struct {
		name      string
		journal   string
		wantBases int // 0 if the journal must be discarded
	}{
		{"one base", valid, 1},
		{"the most bases", journalOf(newDigests("old", MaxBases)...), MaxBases},
		{"too many bases", journalOf(newDigests("old", MaxBases+1)...), 0},
		{"an invalid second base", journalOf(digest.FromString("old"), "sha256:short"), 0},
		{"a label without its newline", strings.TrimSuffix(valid, "\nabc"), 0},
		{"a field of another type", strings.Replace(valid, `"first"`, "1", 1), 0},
		{"one byte", "{", 0},
		{"the first format", strings.Replace(valid, `"format":1`, `"format":0`, 1), 0},
	} {
		s := newMemoryService(t)
		journal := &s.local.(*memoryStore).journal
		journal.data = []byte(row.journal)
		rx := s.NewReceiver("", &fakeDownload{})
		rx.LoadSaved()

		var want Request
		wantJournal, wantSender := "", ""
		if row.wantBases > 0 {
			want.resumeAt = deltaOffset{"first", 3}
			want.resumePrefix = deltaPrefix{3, sha256.Sum256([]byte("abc")), row.wantBases, 7}
			wantJournal, wantSender = row.journal, "far"
		}
		if q := rx.NewRequest(nil, 0, 0); q.resumeAt != want.resumeAt || q.resumePrefix != want.resumePrefix {
			t.Errorf("%s: resumes at %v and %v, want %v and %v", row.name, q.resumeAt, q.resumePrefix, want.resumeAt, want.resumePrefix)
		}
		if rest := string(journal.data[rx.partial.start:]); row.wantBases > 0 && rest != "abc" {
			t.Errorf("%s: the decoder would read %q, want the bytes after the label", row.name, rest)
		}
		if string(journal.data) != wantJournal || rx.SavedSender() != wantSender {
			t.Errorf("%s: leaves %q from %q, want %q from %q", row.name, journal.data, rx.SavedSender(), wantJournal, wantSender)
		}
	}
}

// journalOpener is a Store that records for which blobs its journal is opened.
type journalOpener struct {
	memoryStore
	err    error
	opened []digest.Digest
}

func (s *journalOpener) Journal(d digest.Digest) (Journal, error) {
	s.opened = append(s.opened, d)
	return &s.journal, s.err
}

func TestJournalIsOpenedOnceAndOnlyForDeltas(t *testing.T) {
	blob := digest.FromString("blob")
	for _, row := range []struct {
		name        string
		hasIndex    bool
		err         error
		wantOpened  []digest.Digest
		wantJournal bool
	}{
		{"a node that receives deltas", true, nil, []digest.Digest{blob}, true},
		{"a store without a journal", true, fs.ErrNotExist, []digest.Digest{blob}, false},
		{"a node that receives none", false, nil, nil, false},
	} {
		store := &journalOpener{err: row.err}
		cfg := Config{Store: store}
		if row.hasIndex {
			cfg.Index = store
		}
		rx := newTestService(t, peerstest.TwoZones(), nil, cfg).NewReceiver(blob, &fakeDownload{})
		rx.LoadSaved()
		rx.LoadSaved()

		if hasJournal := rx.partial.journal != nil; !slices.Equal(store.opened, row.wantOpened) || hasJournal != row.wantJournal {
			t.Errorf("%s opened %v and has a journal: %t; want %v and %t", row.name, store.opened, hasJournal, row.wantOpened, row.wantJournal)
		}
	}
}

func TestSavedDeltaIsReadOnlyAfterItsReceiverHasStopped(t *testing.T) {
	for name, read := range map[string]func(*Receiver){
		"LoadSaved": (*Receiver).LoadSaved,
		"HasSaved":  func(rx *Receiver) { rx.HasSaved() },
	} {
		synctest.Test(t, func(t *testing.T) {
			rx := newLoneService(t).NewReceiver("", &fakeDownload{})
			body, sender := io.Pipe()
			defer sender.Close()
			time.AfterFunc(time.Minute, rx.service.self.Tasks.Close)
			inbox := newDeltaInbox(body, &rx.partial, true)
			rx.startReceiving(t.Context(), inbox, "far", Response{}, 0, 100)

			began := time.Now()
			read(rx)

			if waited := time.Since(began); waited != time.Minute || !inbox.wasClosed() {
				t.Errorf("%s waited %v, want the minute after which the node stops and closes the inbox", name, waited)
			}
		})
	}
}

func TestReceivedDeltaIsLabelledWithItsResponse(t *testing.T) {
	resp := Response{base: listBases(newDigests("old", 2)...), format: deltaFormat3, offset: deltaOffset{id: "first"}}
	receive := func(s *Service) (*Receiver, *deltaInbox) {
		rx := s.NewReceiver("", &fakeDownload{})
		rx.LoadSaved()
		inbox := newDeltaInbox(io.NopCloser(bytes.NewReader([]byte{recRecipe, 0, 0, 0})), &rx.partial, true)
		rx.startReceiving(t.Context(), inbox, "far", resp, 7, 100)
		return rx, inbox
	}

	rx, _ := receive(newMemoryService(t))
	want := deltaLabel{Base: resp.base, Format: deltaFormat3, Node: "far", ID: "first", BlobOffset: 7}
	if !rx.HasSaved() || rx.partial.label != want {
		t.Errorf("the delta is saved as %+v, want %+v", rx.partial.label, want)
	}
	rx.Disable("far", ResultBroken)
	if sender := rx.SavedSender(); sender != "" {
		t.Errorf("after deltas were ruled out, one resumes at %q, want none", sender)
	}

	stopping := newMemoryService(t)
	stopping.self.Tasks.Close()
	if rx, inbox := receive(stopping); rx.HasSaved() || !inbox.wasClosed() {
		t.Error("a node that stops receives a delta, want a closed inbox and nothing saved")
	}
}

func TestBasesOfSavedDeltaAreOfferedFirst(t *testing.T) {
	local, lost := digest.FromString("local"), digest.FromString("lost")
	others := newDigests("other", MaxBases)
	for _, row := range []struct {
		name                    string
		saved, candidates, want []digest.Digest
	}{
		{"no saved delta", nil, others[:2], others[:2]},
		{"a candidate", others[1:2], others[:3], []digest.Digest{others[1], others[0], others[2]}},
		{"a base that is no candidate", []digest.Digest{local}, others[:1], []digest.Digest{local, others[0]}},
		{"a full offer", []digest.Digest{local}, others, append([]digest.Digest{local}, others[:MaxBases-1]...)},
		{"a base that the zone has lost", []digest.Digest{lost}, others[:1], others[:1]},
	} {
		rx := newMemoryService(t, []byte("local")).NewReceiver("", &fakeDownload{})
		rx.partial = *newPartialDelta(t, deltaLabel{Base: listBases(others[1])}, "")
		if row.saved != nil {
			rx.partial = *newPartialDelta(t, deltaLabel{Base: listBases(row.saved...)}, "a")
		}

		got := rx.PreferSavedBases(t.Context(), fullHolder{}.locate(t.Context(), row.candidates))
		if newBaseList(got) != listBases(row.want...) {
			t.Errorf("%s: the offer is %v, want %v", row.name, got, row.want)
		}
	}
}

func TestLabelWithoutBytesNamesNoSender(t *testing.T) {
	rx := newLoneService(t).NewReceiver("", &fakeDownload{})
	rx.partial.label.Node = "far"

	if sender := rx.SavedSender(); sender != "" {
		t.Errorf("a delta without bytes resumes at %q, want none", sender)
	}
}
