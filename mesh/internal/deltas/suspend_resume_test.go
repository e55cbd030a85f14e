package deltas

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
)

// endingMemoryJournal is a journal whose download ends when ended is closed.
type endingMemoryJournal struct {
	*memoryJournal
	ended chan struct{}
}

func (j endingMemoryJournal) Ended() <-chan struct{} { return j.ended }

// countedScratch counts its Close.
type countedScratch struct {
	Scratch
	closed *atomic.Int64
}

func (s countedScratch) Close() error {
	s.closed.Add(1)
	return nil
}

func TestBrokenLinkSuspendsTheRebuildOnlyIfItCanGoOn(t *testing.T) {
	for _, row := range []struct {
		name            string
		before, between func(*Receiver)
		wantSuspended   bool
		wantBases       int64 // how often the base is decompressed
	}{
		{name: "a short break", wantSuspended: true, wantBases: 1},
		{name: "a long break", between: func(*Receiver) { time.Sleep(suspensionTimeout + time.Second) }, wantSuspended: true, wantBases: 2},
		{
			name:    "a download that has ended",
			between: func(rx *Receiver) { close(rx.partial.journal.(endingMemoryJournal).ended) },

			wantSuspended: true,
			wantBases:     2,
		},
		{name: "a restarted delta", between: func(rx *Receiver) { rx.partial.discard() }, wantSuspended: true, wantBases: 2},
		{name: "no journal", before: func(rx *Receiver) { rx.partial.journal = nil }, wantBases: 2},
		{name: "a full journal", before: func(rx *Receiver) { rx.partial.journal.(endingMemoryJournal).limit = 1000 }, wantBases: 2},
	} {
		synctest.Test(t, func(t *testing.T) {
			base, blob := newVersions()
			sender, s := newMemoryService(t, base, blob), newMemoryService(t, base)
			var opened, closed atomic.Int64
			s.scratch = func(ctx context.Context, r io.Reader, most int64) (Scratch, error) {
				opened.Add(1)
				file, err := memoryScratch(ctx, r, most)
				return countedScratch{file, &closed}, err
			}
			rx := s.NewReceiver(digest.FromBytes(blob), &fakeDownload{isMetered: true})
			rx.LoadSaved()
			rx.partial.journal = endingMemoryJournal{&memoryJournal{limit: 1 << 20}, make(chan struct{})}
			if row.before != nil {
				row.before(rx)
			}

			_, err := transferDelta(t, sender, rx, blob, func(body []byte) []byte { return body[:addedBytes/2] })
			if isOpen := closed.Load() == 0; !errors.Is(err, io.ErrUnexpectedEOF) || rx.hasSuspended.Load() != row.wantSuspended || isOpen != row.wantSuspended {
				t.Errorf("%s: %v, suspended: %t, base open: %t; want an early end and %t", row.name, err, rx.hasSuspended.Load(), isOpen, row.wantSuspended)
			}
			if row.between != nil {
				row.between(rx)
				synctest.Wait()
			}

			got, err := transferDelta(t, sender, rx, blob, keepBody)
			if !bytes.Equal(got, blob) || err != nil {
				t.Errorf("%s: the second response yields %d bytes and %v, want the blob", row.name, len(got), err)
			}
			if opened.Load() != row.wantBases || closed.Load() != row.wantBases || rx.hasSuspended.Load() {
				t.Errorf("%s: %d bases were opened and %d closed, want %d and no suspended rebuild", row.name, opened.Load(), closed.Load(), row.wantBases)
			}
		})
	}
}

// newPausedRebuild returns a rebuild of rx that has verified 100 bytes, and a counter of the closes of its base.
func newPausedRebuild(rx *Receiver) (*rebuildReader, *atomic.Int64) {
	rx.partial.journal = endingMemoryJournal{memoryJournal: &memoryJournal{}}
	closed := new(atomic.Int64)
	r := &rebuildReader{rx: rx, inbox: &deltaInbox{}, err: io.ErrUnexpectedEOF, linkBroke: true}
	r.turn = rx.service.cores.Enqueue(cores.Task{Step: cores.Rebuild})
	r.base = countedScratch{closed: closed}
	r.verified = 100
	return r, closed
}

func TestSuspendedRebuildAdoptsOnlyAResponseThatItCanServe(t *testing.T) {
	for _, row := range []struct {
		off         int64
		wantResumed bool
	}{{99, false}, {100, true}, {130, true}} {
		synctest.Test(t, func(t *testing.T) {
			s := newLoneService(t)
			rx := s.NewReceiver("", &fakeDownload{})
			paused, closed := newPausedRebuild(rx)
			rx.suspendRebuild(paused)
			fresh, freshClosed := newPausedRebuild(rx)
			*fresh = rebuildReader{
				ctx: t.Context(), body: delayedBody{}, inbox: &deltaInbox{}, off: row.off, deltaDecoder: fresh.deltaDecoder,
				node: "far", id: "second", result: ResultReused, waits: true, offersTokens: true, beganInBackground: true, senderAdvanced: true,
			}

			r := rx.resumeRebuild(fresh)

			if isResumed := r == paused; isResumed != row.wantResumed || (closed.Load() == 0) != isResumed || (freshClosed.Load() == 1) != isResumed {
				t.Fatalf("at %d: resumed: %t, with %d closes of its base and %d of the new one; want %t and only the other closed",
					row.off, isResumed, closed.Load(), freshClosed.Load(), row.wantResumed)
			}
			if r == nil {
				return
			}
			hasResponse := r.ctx == fresh.ctx && r.body == fresh.body && r.inbox == fresh.inbox
			hasSender := r.node == "far" && r.id == "second" && r.result == ResultReused
			hasFlags := r.waits && r.offersTokens && r.beganInBackground && r.senderAdvanced
			isRunning := r.err == nil && !r.linkBroke && r.isComputing.Load() && r.computeStart.Equal(time.Now())
			if !hasResponse || !hasSender || !hasFlags || !isRunning || r.skip != row.off-100 {
				t.Errorf("at %d: the rebuild is %+v, want it running with the new response, and skipping %d bytes", row.off, r, row.off-100)
			}
		})
	}
}

func TestSuspendedRebuildIsReleasedOnce(t *testing.T) {
	for name, isStopping := range map[string]bool{"a download that gives up": false, "a node that stops": true} {
		synctest.Test(t, func(t *testing.T) {
			rx := newLoneService(t).NewReceiver("", &fakeDownload{})
			if isStopping {
				rx.service.self.Tasks.Close()
			}
			r, closed := newPausedRebuild(rx)
			rx.suspendRebuild(r)

			rx.releaseSuspended()
			rx.releaseSuspended()

			if closed.Load() != 1 || rx.hasSuspended.Load() {
				t.Errorf("%s closed the base %d times, want once and no suspended rebuild", name, closed.Load())
			}
		})
	}
}

func TestOnlyABrokenLinkPausesTheDecoder(t *testing.T) {
	for _, row := range []struct {
		name       string
		inbox      *deltaInbox
		want       error
		wantPaused bool
	}{
		{"bytes", &deltaInbox{unsaved: []byte{1}, linkBroke: true}, nil, false},
		{"an early end", &deltaInbox{err: io.EOF}, io.ErrUnexpectedEOF, true},
		{"a reset", &deltaInbox{err: fs.ErrInvalid, linkBroke: true}, fs.ErrInvalid, true},
		{"a malformed delta", &deltaInbox{err: errMalformedDelta}, errMalformedDelta, false},
		{"a reset after unsaved bytes", &deltaInbox{err: fs.ErrInvalid, linkBroke: true, hasUnsaved: true}, fs.ErrInvalid, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := &rebuildReader{rx: newLoneService(t).NewReceiver("", &fakeDownload{}), node: "far", size: 1 << 20, inbox: row.inbox, waits: true}
			var n int
			var last error
			r.chunks.start(func() error {
				n, last = suspendingReader{r}.Read(make([]byte, 1))
				return last
			})

			if err := r.chunks.decodeNext(); !errors.Is(err, row.want) || r.chunks.isPaused != row.wantPaused {
				t.Errorf("after %s: %v, paused: %t; want %v and %t", row.name, err, r.chunks.isPaused, row.want, row.wantPaused)
			}
			r.chunks.stop()
			if r.chunks.isPaused || errors.Is(last, fs.ErrClosed) != row.wantPaused {
				t.Errorf("after %s and a stop, the read ends with %v; want fs.ErrClosed only if it had paused", row.name, last)
			}
			if last != nil && n != 0 {
				t.Errorf("after %s, the failed read returns %d bytes; want none", row.name, n)
			}
		})
	}
}

func TestBreakBeforeTheFirstChunkPausesNothing(t *testing.T) {
	r := &rebuildReader{rx: newLoneService(t).NewReceiver("", &fakeDownload{}), inbox: &deltaInbox{err: io.EOF}}
	if _, err := (suspendingReader{r}).Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("reading the head of a delta that has ended: %v, want io.EOF", err)
	}
}

// Otherwise the end of that task could clear the mark of the next suspension.
func TestRebuildIsHandedOverOnlyAfterItsTaskHasEnded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rx := newLoneService(t).NewReceiver("", &fakeDownload{})
		paused, _ := newPausedRebuild(rx)
		defer paused.releaseResources()
		rx.suspendRebuild(paused)
		synctest.Wait()

		if r := rx.takeSuspended(); r != paused || rx.hasSuspended.Load() {
			t.Errorf("took the rebuild: %t, which counts as suspended: %t; want true and false", r == paused, rx.hasSuspended.Load())
		}
	})
}
