package deltas

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
)

// newTestService returns the Service of the member "here", whose requests go to others.
func newTestService(t testing.TB, members peerstest.Members, others peerstest.Handler, cfg Config) *Service {
	cfg.Self, cfg.Peers = peerstest.NewNode(t, "here", members, others)
	cfg.Links = link.New(link.Config{Self: cfg.Self, Peers: cfg.Peers})
	cfg.Derived = cmp.Or[DerivedStore](cfg.Derived, forgetfulDisk{})
	s := New(cfg)
	t.Cleanup(func() {
		cfg.Self.Tasks.Close()
		s.Close()
	})
	return s
}

// forgetfulDisk is a DerivedStore that keeps nothing, and has room for any scratch file.
type forgetfulDisk struct{}

func (forgetfulDisk) FitsScratch(context.Context, int64) bool    { return true }
func (forgetfulDisk) OpenDerived(storedKey) (DerivedFile, error) { return nil, fs.ErrNotExist }

func (forgetfulDisk) SaveDerived(context.Context, storedKey, io.Reader, int64) (DerivedFile, error) {
	return nil, errors.ErrUnsupported
}

// newLoneService returns a Service that can reach neither a disk nor another node.
func newLoneService(t *testing.T) *Service {
	return newTestService(t, peerstest.TwoZones(), nil, Config{})
}

// fakeDownload is a Download whose zero value is that of a waiting client.
type fakeDownload struct {
	isMetered, isInBackground bool
	retries                   []string // the nodes that may be asked again
	hasProgressed             bool
}

func (d *fakeDownload) CountsEveryByte() bool    { return d.isMetered }
func (d *fakeDownload) HasTimeToSpare() bool     { return d.isInBackground }
func (d *fakeDownload) IsUrgent() bool           { return !d.isInBackground }
func (d *fakeDownload) CurrentCause() link.Cause { return link.CausePull }
func (d *fakeDownload) AllowRetry(node string)   { d.retries = append(d.retries, node) }
func (d *fakeDownload) NoteProgress()            { d.hasProgressed = true }

// memoryStore is a Store with one journal. It is also a Relatives, which offers all its blobs as bases.
type memoryStore struct {
	Store
	blobs   map[digest.Digest][]byte
	journal memoryJournal
}

// newMemoryService returns a Service whose disk has the given blobs.
func newMemoryService(t testing.TB, blobs ...[]byte) *Service {
	store := &memoryStore{blobs: map[digest.Digest][]byte{}, journal: memoryJournal{limit: 1 << 20}}
	for _, blob := range blobs {
		store.blobs[digest.FromBytes(blob)] = blob
	}
	return newTestService(t, peerstest.TwoZones(), nil, Config{Store: store, Index: store, Scratch: memoryScratch})
}

func (s *memoryStore) Has(d digest.Digest) bool                   { return s.blobs[d] != nil }
func (s *memoryStore) Check(context.Context, digest.Digest) error { return nil }
func (s *memoryStore) Journal(digest.Digest) (Journal, error)     { return &s.journal, nil }

func (*memoryStore) Walk(context.Context, digest.Digest, func(digest.Digest, int64, time.Time) bool) error {
	return nil
}

func (s *memoryStore) Open(_ context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	return bytesScratch{Reader: bytes.NewReader(s.blobs[d])}, int64(len(s.blobs[d])), nil
}

func (*memoryStore) Relatives(digest.Digest, string, int) ([]digest.Digest, error) { return nil, nil }

func (s *memoryStore) DeltaBases(digest.Digest, string, int) (Candidates, error) {
	return Candidates{Earlier: slices.Collect(maps.Keys(s.blobs))}, nil
}

// transferDelta has rx request a delta of blob from sender. The link passes on what tamper makes of the body.
func transferDelta(t *testing.T, sender *Service, rx *Receiver, blob []byte, tamper func([]byte) []byte) (rebuilt []byte, err error) {
	t.Helper()
	size := int64(len(blob))
	rx.LoadSaved()
	bases := rx.service.FindBasesInZone(t.Context(), rx.digest, rx.service.FindCandidates(rx.digest, ""), "")
	request := rx.NewRequest([]digest.Digest{bases[0].Digest}, 0, 0)
	r := httptest.NewRequest(http.MethodGet, "/", nil)
	request.SetHeaders(r.Header)

	w := httptest.NewRecorder()
	if q, err := ParseRequest(r, rx.digest, 0); err != nil || !sender.ServePeer(w, r, q, size) {
		t.Fatalf("no delta: %v, %v", w.Header(), err)
	}
	resp, err := request.ParseResponse(w.Header(), w.Code == http.StatusIMUsed)
	if err != nil {
		t.Fatal(err)
	}
	wire := io.NopCloser(bytes.NewReader(tamper(w.Body.Bytes())))
	body := rx.service.links.LimitResponseBody(t.Context(), wire, "far", -1, rx.download.CurrentCause, func() {})
	body = rx.Rebuild(t.Context(), body, "far", resp, bases, 0, size)
	defer body.Close()
	return io.ReadAll(body)
}

// addedBytes is by how much the blob of newVersions is longer than its base.
const addedBytes = 40_000

func newVersions() (base, blob []byte) {
	blob = make([]byte, MinAwaitedBlobSize+addedBytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(blob)
	return blob[:MinAwaitedBlobSize], blob
}

func TestInterruptedDeltaResumesAtAnotherSender(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		base, blob := newVersions()
		s := newMemoryService(t, base)
		download := &fakeDownload{isMetered: true}
		rx := s.NewReceiver(digest.FromBytes(blob), download)
		_, err := transferDelta(t, newMemoryService(t, base, blob), rx, blob, func(body []byte) []byte { return body[:addedBytes*3/4] })
		if err == nil || rx.SavedSender() != "far" || !download.hasProgressed {
			t.Fatalf("after %v: saved from %q, progress: %t", err, rx.SavedSender(), download.hasProgressed)
		}

		rx = s.NewReceiver(rx.digest, download) // a later download has only the journal
		got, err := transferDelta(t, newMemoryService(t, base, blob), rx, blob, func(body []byte) []byte {
			if len(body) > addedBytes/3 {
				t.Errorf("%d bytes were sent for the last quarter of %d", len(body), addedBytes)
			}
			return body
		})
		if results, _ := s.Results(); err != nil || !bytes.Equal(got, blob) || len(results) != 1 || results[0].Result != ResultMade {
			t.Errorf("%d of %d bytes, %v: %v", len(got), len(blob), err, results)
		}
	})
}

func TestDamagedDeltaFallsBackToBlob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		base, blob := newVersions()
		download := &fakeDownload{}
		rx := newMemoryService(t, base).NewReceiver(digest.FromBytes(blob), download)
		got, err := transferDelta(t, newMemoryService(t, base, blob), rx, blob, func(body []byte) []byte {
			body[len(body)/2]++
			return body
		})
		if err == nil || len(got) > 0 {
			t.Errorf("%d bytes were rebuilt: %v", len(got), err)
		}
		if rx.DisabledReason() != ResultBroken || rx.HasSaved() || !slices.Equal(download.retries, []string{"far"}) {
			t.Errorf("result %q, saved: %t, nodes to ask again: %v", rx.DisabledReason(), rx.HasSaved(), download.retries)
		}
	})
}

func TestSlowSourceIsNoStalledDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var writes scratchWrites
		r, w := io.Pipe()
		defer w.Close()
		go func() { _, _ = writes.track(memoryScratch)(t.Context(), r, 1) }()
		<-time.After(2 * writeStallTimeout)
		if writes.readStatus() != 0 {
			t.Error("the wait for the content counts as the disk's")
		}
	})
}

func TestFullQueueDefersOnlyItsOwnClass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		base, blob := newVersions()
		size := int64(len(blob))
		sender := newMemoryService(t, base, blob)
		var last *cachedDelta
		for i := range maxQueuedForPatient + 1 {
			last = newCachedDelta(deltaKey{blob: digest.FromString(strconv.Itoa(i))}, size, memoryScratch)
			sender.cache.entries[last.deltaKey] = last
		}
		if !sender.cache.hasRoomFor(Request{waitsForDelta: true, isUrgent: true}, size) {
			t.Error("an urgent request has no room")
		}
		if !sender.cache.hasRoomFor(Request{waitsForDelta: true}, 1<<30) {
			t.Error("a large blob has no room")
		}
		time.AfterFunc(10*time.Second, func() { sender.cache.markDone(last, deltaOutcome{}) })
		rx := newMemoryService(t, base).NewReceiver(digest.FromBytes(blob), &fakeDownload{isInBackground: true})
		if _, err := transferDelta(t, sender, rx, blob, keepBody); !errors.Is(err, errDeltaDeferred) {
			t.Fatalf("the first request ends with %v, want a deferral", err)
		}
		if _, err := transferDelta(t, sender, rx, blob, keepBody); err != nil {
			t.Errorf("the request after the deferral: %v", err)
		}
	})
}

func TestQueuedDownloadAsksAgainWhenAClientWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newLoneService(t)
		download := &fakeDownload{isMetered: true, isInBackground: true}
		rx := s.NewReceiver("", download)
		rx.NewRequest(nil, 0, 0)
		r := &rebuildReader{rx: rx, node: "far", size: 1 << 20, inbox: &deltaInbox{}, waits: true}
		if err := r.onKeepAlive(senderAdvanced | senderQueued); err != nil {
			t.Errorf("without a client: %v", err)
		}
		download.isInBackground = false
		if err := r.onKeepAlive(parseKeepAlive([]byte{byte(senderAdvanced), 42})); err != nil {
			t.Errorf("while the sender computes: %v", err)
		}
		if got, _ := s.ProgressOf(""); got != (Progress{StageComputing, 42}) {
			t.Errorf("the progress is %v, want that of the keep-alive", got)
		}
		if err := r.onKeepAlive(senderAdvanced | senderQueued); !errors.Is(err, errNowUrgent) {
			t.Errorf("with a client: %v, want a new request", err)
		}
		if !rx.NewRequest(nil, 0, 0).isUrgent {
			t.Error("the new request is not urgent")
		}
	})
}

func TestDeltaOfDamagedBlobIsNotKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		base, blob := newVersions()
		stored := slices.Clone(blob)
		sender := newMemoryService(t, base, stored)
		stored[1000]++
		askForDelta(t, sender, base, blob, deltaFormat3.String()+","+deltaFormatTokens.String())
		stored[1000]--
		rx := newMemoryService(t, base).NewReceiver(digest.FromBytes(blob), &fakeDownload{})
		if got, err := transferDelta(t, sender, rx, blob, keepBody); !bytes.Equal(got, blob) {
			t.Errorf("after the repair, the delta yields other bytes: %v", err)
		}
	})
}

func newIndex(base []byte) *delta.Index {
	x := new(delta.Index)
	x.Reset(base)
	return x
}

func newFrameReader(base io.ReaderAt, size int64, frames io.Reader) *delta.Reader {
	r := new(delta.Reader)
	r.Reset(base, size, frames)
	return r
}
