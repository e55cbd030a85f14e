package mesh

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/linkqueue"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
	"github.com/flotilla-registry/flotilla/mesh/internal/reconcile"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const testBlob = "a layer"

var testDigest = digest.FromString(testBlob)

// oneBlobDisk is a Local that holds testBlob, unless isEmpty is set.
type oneBlobDisk struct {
	Local
	isEmpty  bool
	writeErr error
}

func (s *oneBlobDisk) Full() error                         { return nil }
func (s *oneBlobDisk) Has(d digest.Digest) bool            { return d == testDigest && !s.isEmpty }
func (s *oneBlobDisk) Touch(d digest.Digest) (int64, bool) { return int64(len(testBlob)), s.Has(d) }

func (s *oneBlobDisk) CanRead(d digest.Digest) bool { return s.Has(d) }
func (*oneBlobDisk) Room() (int64, error)           { return 1 << 60, nil }
func (*oneBlobDisk) Fits(int64) bool                { return true }
func (*oneBlobDisk) Now() time.Time                 { return time.Now() }
func (*oneBlobDisk) IsGrowing(io.Reader) bool       { return false }
func (*oneBlobDisk) MarkVerified(io.Reader)         {}

func (*oneBlobDisk) Journal(digest.Digest) (deltas.Journal, error) { return nil, oci.ErrUnsupported }

func (*oneBlobDisk) Stage(context.Context, digest.Algorithm) (stagedBlob, error) {
	return nil, oci.ErrUnsupported
}

func (*oneBlobDisk) AttachEvictor(
	func(context.Context, reconcile.EvictionGoal) (freed, evictable int64, err error),
) (run func(context.Context)) {
	return func(context.Context) {}
}

func (s *oneBlobDisk) Open(_ context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	if !s.Has(d) {
		return nil, 0, oci.ErrBlobUnknown
	}
	return struct {
		io.ReadSeeker
		io.Closer
	}{strings.NewReader(testBlob), io.NopCloser(nil)}, int64(len(testBlob)), nil
}

func (s *oneBlobDisk) Put(_ context.Context, d digest.Digest, _ int64, r io.Reader) error {
	if s.writeErr != nil {
		return s.writeErr
	}
	if sum, err := digest.FromReader(r); err != nil || sum != d {
		return oci.ErrDigestInvalid
	}
	s.isEmpty = false
	return nil
}

func (s *oneBlobDisk) ObtainFrom(ctx context.Context, d digest.Digest, from Sender) error {
	if s.Has(d) || s.writeErr != nil {
		return s.writeErr
	}
	body, size, err := from.Next(ctx, 0)
	if err != nil {
		return err
	}
	defer body.Close()
	return s.Put(ctx, d, size, body)
}

// testBucket serves zone a, and has marked testBlob as saved. So Blobs remembers each push of that blob as a repeated one.
type testBucket struct {
	noBucket
	relieved  []string
	hasObject bool
}

func (testBucket) Has(d digest.Digest) bool    { return d == testDigest }
func (testBucket) ServesZone(zone string) bool { return zone == "a" }

func (b testBucket) ProbeObject(_ context.Context, d digest.Digest) bool {
	return b.Has(d) && b.hasObject
}

func (b testBucket) RelievedZones(d digest.Digest) []string {
	if !b.Has(d) {
		return nil
	}
	return b.relieved
}

// otherMembers stands for all members but a0. Each stores testBlob when it is offered.
type otherMembers struct {
	mu       sync.Mutex
	holders  []string
	requests []string // "METHOD node" of each
}

func (o *otherMembers) serve(w http.ResponseWriter, r *http.Request) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	holds := func(d digest.Digest) bool { return d == testDigest && slices.Contains(o.holders, r.Host) }
	if r.URL.Path != "/blobs/holdings" && r.URL.Path != "/blobs/"+testDigest.String() {
		return oci.ErrBlobUnknown
	}
	o.requests = append(o.requests, r.Method+" "+r.Host)

	switch {
	case r.Method == http.MethodPost:
		lookup := func(string, []digest.Digest) (func(digest.Digest) bool, error) { return holds, nil }
		return peers.ServeHoldings(w, r, lookup, func(string) int64 { return peers.AmpleRoom })
	case r.Method == http.MethodPut:
		o.holders = append(o.holders, r.Host)
	case !holds(testDigest):
		return oci.ErrBlobUnknown
	default:
		http.ServeContent(w, r, "", time.Time{}, strings.NewReader(testBlob))
	}
	return nil
}

// listRequests returns the sorted requests so far.
func (o *otherMembers) listRequests() string {
	synctest.Wait()
	o.mu.Lock()
	defer o.mu.Unlock()
	return strings.Join(slices.Sorted(slices.Values(o.requests)), ", ")
}

// fixedRing is a Membership that never changes.
type fixedRing struct {
	peerstest.Members
	ring *ring.Ring
}

func (m fixedRing) Ring() *ring.Ring { return m.ring }

// newRing returns a ring of three copies with a node of weight 1 for each word of specs. A word is the ID, whose first
// letter is the zone, with flags after colons.
func newRing(specs string) *ring.Ring {
	var nodes []ring.Node
	for spec := range strings.FieldsSeq(specs) {
		id, flags, _ := strings.Cut(spec, ":")
		n := ring.Node{ID: id, Zone: id[:1], Weight: 1, Down: flags == "down", Leaves: strings.Contains(flags, "drains")}
		if strings.Contains(flags, "rack") {
			n.Domain = "rack"
		}
		if strings.Contains(flags, "weightless") {
			n.Weight = 0
		}
		nodes = append(nodes, n)
	}
	return ring.New(nodes, 3)
}

// newLoneBlobs returns the member a0 of r, whose requests go to others.
func newLoneBlobs(t *testing.T, r *ring.Ring, local Local, others peerstest.Handler, changes ...func(*BlobsConfig)) *Blobs {
	cfg := BlobsConfig{
		ID: "a0", Zone: "a", Local: local, Members: fixedRing{r.Nodes(), r}, Bucket: testBucket{},
		Client: peerstest.NewClient("a0", others), Log: slog.New(slog.DiscardHandler),
	}
	for _, change := range changes {
		change(&cfg)
	}
	b := NewBlobs(cfg)
	t.Cleanup(b.Close)
	return b
}

func TestPushCountsOnlyStoredCopies(t *testing.T) {
	type states map[string]copyState
	for _, row := range []struct {
		name          string
		nodes         string // the others are candidates, in this order
		survivesZone  bool
		states        states
		overdue       string
		unresponsive  string
		silentZone    string
		wantClaimed   string
		wantConfirmed bool
		wantErr       error
		wantRemote    bool // the push depends on another zone
	}{
		{name: "alone", nodes: "a0", wantConfirmed: true},
		{name: "stored", nodes: "a0 a1 a2", states: states{"a1": copyStored}, wantConfirmed: true},
		{name: "being sent", nodes: "a0 a1 a2", states: states{"a1": copySending}},
		{name: "promised by a relay", nodes: "a0 a1 a2", states: states{"a1": copyRelayed}, wantClaimed: "a1"},
		{name: "slow", nodes: "a0 a1 a2", states: states{"a1": copySlow}, wantClaimed: "a2"},
		{name: "overdue", nodes: "a0 a1 a2", states: states{"a1": copySending}, overdue: "a1", wantClaimed: "a2"},
		{name: "failed", nodes: "a0 a1 a2", states: states{"a1": copyFailed}, wantClaimed: "a2"},
		{name: "an unresponsive node is not relied on", nodes: "a0 a1 a2", unresponsive: "a1", wantClaimed: "a1 a2"},
		{name: "the last one is slow", nodes: "a0 a1", states: states{"a1": copySlow}, wantRemote: true},
		{name: "the last one has failed", nodes: "a0 a1", states: states{"a1": copyFailed}, wantErr: oci.ErrUnavailable, wantRemote: true},
		{name: "this node drains", nodes: "a0:drains a1 a2", states: states{"a1": copyStored}, wantClaimed: "a2"},
		{name: "a draining node adds nothing", nodes: "a0 a1:drains a2", wantClaimed: "a2"},

		{name: "this zone comes first", nodes: "a0 b0 a1", states: states{"b0": copySending}, wantClaimed: "a1"},
		{name: "also in one domain", nodes: "a0:rack b0 a1:rack", states: states{"b0": copySending}, wantClaimed: "a1"},
		{name: "a second domain comes first", nodes: "a0:rack a1:rack a2", wantClaimed: "a2"},
		{name: "and is awaited", nodes: "a0:rack a1:rack a2", states: states{"a1": copyStored, "a2": copySending}},
		{name: "unless it is slow", nodes: "a0:rack a1:rack a2", states: states{"a1": copyStored, "a2": copySlow}, wantConfirmed: true},
		{name: "or in another zone", nodes: "a0:rack a1:rack b0", states: states{"a1": copyStored, "b0": copySending}, wantConfirmed: true},
		{name: "a draining node is no second domain", nodes: "a0:drains a1:rack a2:rack a3", states: states{"a1": copyStored, "a2": copyStored}, wantClaimed: "a3"},

		{name: "two zones", nodes: "a0 a1 b0", survivesZone: true, states: states{"b0": copyStored}, wantConfirmed: true},
		{name: "two copies in one", nodes: "a0 a1 a2 b0", survivesZone: true, states: states{"a1": copyStored}, wantClaimed: "b0", wantRemote: true},
		{name: "a second zone is a second domain", nodes: "a0 a1 b0", survivesZone: true, wantClaimed: "b0", wantRemote: true},
		{name: "a silent zone comes last", nodes: "a0 b0 c0", survivesZone: true, silentZone: "b", wantClaimed: "c0", wantRemote: true},
		{name: "but is tried", nodes: "a0 b0", survivesZone: true, silentZone: "b", wantClaimed: "b0", wantRemote: true},
		{name: "beyond an unresponsive node", nodes: "a0 b0 b1", survivesZone: true, silentZone: "b", unresponsive: "b0", wantClaimed: "b0 b1", wantRemote: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newRing(row.nodes)
			if row.survivesZone {
				r = r.WithZoneSurvival()
			}
			b := newLoneBlobs(t, r, &oneBlobDisk{}, nil)
			b.peers.MarkUnresponsive(row.unresponsive)
			if row.silentZone != "" {
				b.silentZones.Announce(t.Context(), row.silentZone)
			}

			c := b.newConfirmation(r, testDigest, "", stagedUpload{})
			clear(c.transfers)
			c.candidates = nil
			for _, spec := range strings.Fields(row.nodes)[1:] {
				n, _ := r.Node(spec[:2])
				c.candidates = append(c.candidates, n)
				if state, isTried := row.states[n.ID]; isTried {
					c.transfers[n.ID] = &copyTransfer{node: n, state: state, isOverdue: n.ID == row.overdue}
				}
			}

			nodes, isDone, err := c.claimNodesAndCheckQuorum()
			claimed := strings.ReplaceAll(joinIDs(nodes), ",", " ")
			if claimed != row.wantClaimed || isDone != (row.wantConfirmed || row.wantErr != nil) || !errors.Is(err, row.wantErr) {
				t.Errorf("%s: claims %q, done: %t, %v; want %q, confirmed: %t, %v", row.name, claimed, isDone, err, row.wantClaimed, row.wantConfirmed, row.wantErr)
			}
			if got := c.needsRemoteCopy.Load(); got != row.wantRemote {
				t.Errorf("%s: the push depends on another zone: %t; want %t", row.name, got, row.wantRemote)
			}
		})
	}
}

func TestPushTellsWhyItHasTooFewCopies(t *testing.T) {
	stall := peers.WithDefaults(Patience{}).Stall
	for _, row := range []struct {
		name         string
		nodes        string
		survivesZone bool
		answer       error // of every other node but storer
		storer       string
		want         error
		wantText     string
		wantRetries  bool
	}{
		{name: "stored", nodes: "a0 a1"},
		{name: "no members", want: oci.ErrUnavailable, wantText: "not known yet"},
		{name: "a node fails", nodes: "a0 a1", answer: oci.ErrUnavailable, want: oci.ErrUnavailable, wantText: "only 1 of 2"},
		{name: "so do those that own nothing", nodes: "a0 a1 a2 a3 a4", answer: oci.ErrUnavailable, want: oci.ErrUnavailable, wantText: "only 1 of 2"},
		{name: "there is no second zone", nodes: "a0 a1", survivesZone: true, answer: oci.ErrUnavailable, want: oci.ErrUnavailable},
		{name: "only room is missing", nodes: "a0:drains a1 b0", survivesZone: true, answer: oci.ErrDiskFull, storer: "b0", want: oci.ErrDiskFull},
		{name: "a bucket can make room", nodes: "a0 a1", answer: oci.ErrDiskFull, want: oci.ErrDiskFull},
		{name: "no bucket can", nodes: "a0 b0", answer: oci.ErrDiskFull, want: oci.ErrUnavailable, wantText: "only 1 of 2"},
		{name: "a zone fails", nodes: "a0 a1 b0", survivesZone: true, answer: oci.ErrDiskFull, want: oci.ErrUnavailable, wantText: "two zones", wantRetries: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newRing(row.nodes)
			if row.survivesZone {
				r = r.WithZoneSurvival()
			}
			b := newLoneBlobs(t, r, &oneBlobDisk{}, func(_ http.ResponseWriter, r *http.Request) error {
				if r.Host == row.storer {
					return nil
				}
				return row.answer
			})

			began := time.Now()
			err := b.Renew(t.Context(), testDigest)
			if !errors.Is(err, row.want) || !strings.Contains(fmt.Sprint(err), row.wantText) {
				t.Errorf("%s: %v; want %v with %q", row.name, err, row.want, row.wantText)
			}
			if took := time.Since(began); (took > stall) != row.wantRetries || (took > 0) != row.wantRetries || took > 2*stall {
				t.Errorf("%s: the push takes %v; want retries for %v: %t", row.name, took, stall, row.wantRetries)
			}
			if n := b.Stats().PlaceShort; (n == 1) != (err != nil && row.nodes != "") {
				t.Errorf("%s: %d pushes count as short of copies, after %v", row.name, n, err)
			}
		})
	}
}

func TestPushBehindAFullQueueIsRetriedRatherThanOutOfRoom(t *testing.T) {
	r := newRing("a0 a1 b0")
	full, _ := r.Node("a1")
	self, _ := r.Node("a0")
	c := newLoneBlobs(t, r, &oneBlobDisk{}, nil).newConfirmation(r, testDigest, "", stagedUpload{})
	c.fullNodes = []ring.Node{full}
	c.busyZones = []string{"b"}

	if err := c.shortfallError([]ring.Node{self}); !errors.Is(err, oci.ErrUnavailable) {
		t.Errorf("with a full node and a busy link, the push fails with %v; want %v", err, oci.ErrUnavailable)
	}
}

func TestAbandonedPushIsNotShortOfCopies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		b := newLoneBlobs(t, newRing("a0 a1"), &oneBlobDisk{}, func(http.ResponseWriter, *http.Request) error {
			cancel()
			return oci.ErrUnavailable
		})

		if err := b.Renew(ctx, testDigest); err == nil || b.Stats().PlaceShort != 0 {
			t.Errorf("the push ends with %v, and %d count as short of copies; want an error, and none", err, b.Stats().PlaceShort)
		}
	})
}

func TestDownloadAtTheReceiverIsNoCopyYet(t *testing.T) {
	durable := peers.WithDefaults(Patience{}).Durable
	for _, row := range []struct {
		name       string
		takes      time.Duration // until the receiver's download is complete
		isStalled  bool
		pushLimit  time.Duration
		wantStored bool
		wantTime   time.Duration
	}{
		{name: "it completes", takes: 2 * durable, pushLimit: time.Hour, wantStored: true, wantTime: 2 * durable},
		{name: "it stalls", takes: 2 * durable, isStalled: true, pushLimit: time.Hour, wantTime: durable},
		{name: "the push ends", takes: 2 * durable, pushLimit: time.Minute + time.Millisecond, wantTime: time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			b := newLoneBlobs(t, newRing("a0 a1"), &oneBlobDisk{}, func(w http.ResponseWriter, _ *http.Request) error {
				if !row.isStalled {
					w.Header().Set(progressHeader, fmt.Sprint(9_000_000+time.Since(began).Milliseconds()))
				}
				if time.Since(began) < row.takes {
					w.WriteHeader(http.StatusAccepted)
				}
				return nil
			})
			ctx, cancel := context.WithTimeout(t.Context(), row.pushLimit)
			defer cancel()

			_, isCreated, err := b.sendCopy(ctx, "a1", testDigest, copyOffer{onSlow: func() {}})
			if took := time.Since(began).Truncate(time.Second); (err == nil) != row.wantStored || isCreated || took != row.wantTime {
				t.Errorf("%s: %v after %v, created: %t; want stored: %t after %v, and not by this offer", row.name, err, took, isCreated, row.wantStored, row.wantTime)
			}
		})
	}
}

func TestLaneGoesOnAfterItsFirstNode(t *testing.T) {
	for _, row := range []struct {
		name       string
		relayed    []string
		err        error
		isEnding   bool
		isEntry    bool
		wantFirst  copyState
		wantRest   string
		wantCopies int64
	}{
		{name: "stored", wantFirst: copyStored, wantRest: "b1", wantCopies: 1},
		{name: "stored and relayed", relayed: []string{"b1"}, wantFirst: copyStored, wantCopies: 2},
		{name: "failed", err: oci.ErrUnavailable, wantFirst: copyFailed, wantRest: "b1,b2"},
		{name: "failed at the shutdown", err: context.Canceled, isEnding: true, wantFirst: copyFailed, wantRest: "b1"},
		{name: "an entry node that owns nothing has stored it", isEntry: true, wantFirst: copyStored, wantRest: "b1"},
		{name: "or has failed", isEntry: true, err: oci.ErrUnavailable, wantFirst: copyFailed, wantRest: "b1"},
		{name: "the link's queue is full", err: linkqueue.ErrBusy, wantFirst: copyFailed},
	} {
		r := newRing("b0 b1 b2 a0")
		var nodes []ring.Node
		for _, id := range []string{"b0", "b1", "b2"} {
			n, _ := r.Node(id)
			nodes = append(nodes, n)
		}
		p := newLoneBlobs(t, r, &oneBlobDisk{}, nil).newPlacement(testDigest, nodes[:2], slices.Clone(nodes[2:]))
		p.transfers["b0"].isWanted = !row.isEntry

		rest := p.advanceLane(p.lanes[0], row.relayed, row.err, !row.isEnding)
		if first := p.transfers["b0"].state; first != row.wantFirst || joinIDs(rest) != row.wantRest || p.copiesMade.Load() != row.wantCopies {
			t.Errorf("%s: state %d, then %q, with %d copies; want %d, %q and %d",
				row.name, first, joinIDs(rest), p.copiesMade.Load(), row.wantFirst, row.wantRest, row.wantCopies)
		}
		if state := p.transfers["b1"].state; state == copyStored || (state == copySending) != (len(rest) > 0) || len(p.changed) == 0 {
			t.Errorf("%s: the next node has the state %d; want it claimed if it is left, never stored, and the push woken", row.name, state)
		}
		if isWanted := p.transferTo(nodes[2]).isWanted; isWanted != slices.Contains(rest, nodes[2]) || p.isUntried(nodes[2]) == (row.err == linkqueue.ErrBusy) {
			t.Errorf("%s: the fallback is wanted: %t, and may be tried: %t; want it wanted in the lane, and spared on a full link", row.name, isWanted, p.isUntried(nodes[2]))
		}
	}
}

func TestCopyCountsOnceAndStaysStored(t *testing.T) {
	r := newRing("b0 b1")
	lane := r.Nodes()
	p := newLoneBlobs(t, r, &oneBlobDisk{}, nil).newPlacement(testDigest, lane, nil)

	// Another lane has bypassed the first node, which then reports that it relays its copy too.
	p.advanceLane(lane[1:], nil, nil, true)
	p.advanceLane(lane, []string{lane[1].ID}, nil, true)
	state := p.transferTo(lane[1]).state
	p.advanceLane(lane[1:], nil, nil, true)

	if state != copyStored || p.copiesMade.Load() != 2 {
		t.Errorf("the second node has the state %d, and %d copies count; want it stored, and 2", state, p.copiesMade.Load())
	}
}

func TestOfferIsConfirmedOnlyByANodeThatKeepsTheCopy(t *testing.T) {
	for _, row := range []struct {
		name     string
		self     string
		isEmpty  bool
		digest   digest.Digest
		stagedID string
		want     int
	}{
		{name: "it has the blob", self: "a0", want: http.StatusOK},
		{name: "it lacks the blob", self: "a0", isEmpty: true, want: http.StatusNotFound},
		{name: "it drains", self: "a0:drains", want: http.StatusServiceUnavailable},
		{name: "it drains, and wants no bytes", self: "a0:drains", isEmpty: true, want: http.StatusServiceUnavailable},
		{name: "its staged copy is gone", self: "a0", isEmpty: true, stagedID: "gone", want: http.StatusNotFound},
		{name: "an invalid digest", self: "a0", digest: "sha256:0", want: http.StatusBadRequest},
	} {
		b := newLoneBlobs(t, newRing(row.self), &oneBlobDisk{isEmpty: row.isEmpty}, nil)
		offer := httptest.NewRequest(http.MethodPut, "/blobs/"+cmp.Or(row.digest, testDigest).String(), nil)
		offer.Header.Set(stagedHeader, row.stagedID)

		w := httptest.NewRecorder()
		b.PeerHandler().ServeHTTP(w, offer)
		if w.Code != row.want {
			t.Errorf("%s: the offer gets status %d; want %d", row.name, w.Code, row.want)
		}
	}
}

// The protection must begin before the blob is stored or marked as used, so it shows even if that fails.
func TestPushProtectsItsBlobFirst(t *testing.T) {
	offer := func(repairCause string) func(*Blobs) error {
		return func(b *Blobs) error {
			r := httptest.NewRequest(http.MethodPut, "/", nil)
			r.SetPathValue("digest", testDigest.String())
			r.Header.Set(peers.RepairHeader, repairCause)
			return b.servePutCopy(httptest.NewRecorder(), r)
		}
	}
	for _, row := range []struct {
		name          string
		push          func(*Blobs) error
		wantErr       error
		wantProtected bool
	}{
		{name: "Put", push: func(b *Blobs) error { return b.Put(t.Context(), testDigest, 1, strings.NewReader("x")) }, wantErr: oci.ErrDiskFull, wantProtected: true},
		{name: "Renew", push: func(b *Blobs) error { return b.Renew(t.Context(), testDigest) }, wantErr: oci.ErrOverdue, wantProtected: true},
		{name: "Adopt", push: func(b *Blobs) error { return b.Adopt(t.Context(), testDigest) }, wantErr: oci.ErrDiskFull, wantProtected: true},
		{name: "a replication", push: func(b *Blobs) error { return b.replicate(t.Context(), testDigest, "") }, wantProtected: true},
		{name: "the copy of a push", push: offer(""), wantErr: oci.ErrBlobUnknown, wantProtected: true},
		{name: "the copy of a repair", push: offer(string(CauseRepair)), wantErr: oci.ErrBlobUnknown},
	} {
		b := newLoneBlobs(t, newRing("a0"), &oneBlobDisk{isEmpty: true, writeErr: oci.ErrDiskFull}, nil)

		err := row.push(b)
		if isProtected := b.reconciler.HasRepeatedPushes(); !errors.Is(err, row.wantErr) || isProtected != row.wantProtected {
			t.Errorf("%s: %v, and the blob is protected: %t; want %v and %t", row.name, err, isProtected, row.wantErr, row.wantProtected)
		}
	}
}

func TestPushWaitsForRoomInTheFullZone(t *testing.T) {
	for _, retryErr := range []error{nil, oci.ErrDiskFull} {
		synctest.Test(t, func(t *testing.T) {
			others := &otherMembers{}
			answer := error(oci.ErrDiskFull)
			b := newLoneBlobs(t, newRing("a0 a1"), &oneBlobDisk{}, func(w http.ResponseWriter, r *http.Request) error {
				return cmp.Or(answer, others.serve(w, r))
			})
			ctx := oci.WithRoomWaiter(t.Context(), func(_ context.Context, zone string, size int64, _ error, write func() error) error {
				if zone != "a" || size != int64(len(testBlob)) {
					t.Errorf("the push waits for %d bytes in zone %q; want its blob's, in zone a", size, zone)
				}
				time.Sleep(24 * time.Hour)
				answer = retryErr
				err := write()
				if !b.reconciler.HasRepeatedPushes() {
					t.Error("the blob is not protected after a long wait")
				}
				return err
			})

			if err := b.Renew(ctx, testDigest); !errors.Is(err, retryErr) || others.listRequests() != "PUT a1, PUT a1" {
				t.Errorf("the push ends with %v, after %q; want %v, after two offers", err, others.listRequests(), retryErr)
			}
		})
	}
}

func TestAdoptedBlobIsFetchedAndReplicated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		others := &otherMembers{holders: []string{"a1"}}
		disk := &oneBlobDisk{isEmpty: true}
		b := newLoneBlobs(t, newRing("a0 a1"), disk, func(w http.ResponseWriter, r *http.Request) error {
			if cause := r.Header.Get(peers.RepairHeader); r.Method == http.MethodGet && cause == string(CauseRebalance) {
				t.Errorf("the download has the cause %q; want a repair", cause)
			}
			return others.serve(w, r)
		})

		if err := b.Adopt(t.Context(), testDigest); err != nil || disk.isEmpty || others.listRequests() != "GET a1, PUT a1" {
			t.Errorf("adopting the blob: %v, stored: %t, after %q; want a download and an offer", err, !disk.isEmpty, others.listRequests())
		}
	})
}

func TestExistingCopiesAreCountedBeforeAnyIsMade(t *testing.T) {
	inBucket := testBucket{relieved: []string{"a"}, hasObject: true}
	for _, row := range []struct {
		name         string
		nodes        string
		isEmpty      bool
		holders      string
		bucket       testBucket
		silentZone   string
		wantRequests string
	}{
		{name: "here and in another zone", nodes: "a0 b0", holders: "b0", wantRequests: "POST b0"},
		{name: "only here", nodes: "a0 b0", wantRequests: "POST b0, PUT b0"},
		{name: "only there", nodes: "a0 b0", isEmpty: true, holders: "b0", wantRequests: "GET b0, POST b0, PUT b0"},
		{name: "on two other nodes", nodes: "a0 b0 c0", isEmpty: true, holders: "b0 c0", wantRequests: "POST b0, POST c0"},
		{name: "in a silent zone", nodes: "a0 b0", holders: "b0", silentZone: "b", wantRequests: "PUT b0"},
		{name: "on a node that is down", nodes: "a0 b0:down c0", holders: "b0", wantRequests: "POST c0, PUT c0"},
		{name: "there and in the bucket", nodes: "a0 b0", isEmpty: true, holders: "b0", bucket: inBucket, wantRequests: "POST b0"},
		{name: "here and in a distant bucket", nodes: "a0 b0", bucket: testBucket{relieved: []string{"b"}, hasObject: true}},
		{name: "the object is missing", nodes: "a0 b0", bucket: testBucket{relieved: []string{"b"}}, wantRequests: "POST b0, PUT b0"},
	} {
		synctest.Test(t, func(t *testing.T) {
			others := &otherMembers{holders: strings.Fields(row.holders)}
			r := newRing(row.nodes).WithZoneSurvival()
			b := newLoneBlobs(t, r, &oneBlobDisk{isEmpty: row.isEmpty}, others.serve, func(cfg *BlobsConfig) { cfg.Bucket = row.bucket })
			if row.silentZone != "" {
				b.silentZones.Announce(t.Context(), row.silentZone)
			}

			err := b.ConfirmInTwoZones(t.Context(), func() ([]digest.Digest, error) { return []digest.Digest{testDigest, testDigest}, nil })
			if got := others.listRequests(); err != nil || got != row.wantRequests {
				t.Errorf("%s: %v, after the requests %q; want success after %q", row.name, err, got, row.wantRequests)
			}
		})
	}
}

func TestExistingCopyOfAnyRankCounts(t *testing.T) {
	r := newRing("a0 a1 a2 a3 b0 b1 b2 b3").WithZoneSurvival()
	owners := r.Owners(testDigest)
	for _, holder := range slices.DeleteFunc(r.Nodes(), func(n ring.Node) bool { return n.Zone == "a" }) {
		synctest.Test(t, func(t *testing.T) {
			others := &otherMembers{holders: []string{holder.ID}}
			b := newLoneBlobs(t, r, &oneBlobDisk{}, others.serve)

			short := b.blobsWithoutQuorum(t.Context(), []digest.Digest{testDigest})
			wantAsked := r.Nodes()
			if slices.Contains(owners, holder) {
				wantAsked = owners
			}
			requests := others.listRequests()
			isUnwanted := func(n ring.Node) bool {
				return strings.Count(requests, n.ID) > 1 || (strings.Contains(requests, n.ID) && !slices.Contains(wantAsked, n))
			}
			if len(short) > 0 || slices.ContainsFunc(r.Nodes(), isUnwanted) {
				t.Errorf("with a copy on %s, %v lack a quorum, after %q; want none, and at most one request to each of %s", holder.ID, short, requests, joinIDs(wantAsked))
			}
		})
	}
}

func TestExistingBlobThatCannotBeConfirmedFailsThePush(t *testing.T) {
	for _, row := range []struct {
		name    string
		nodes   string
		listErr error
		disk    oneBlobDisk
		refusal error // of the other member
		want    error
	}{
		{name: "one zone needs no list", nodes: "a0 a1", listErr: oci.ErrUnavailable},
		{name: "the list fails", nodes: "a0 b0", listErr: oci.ErrUnavailable, want: oci.ErrUnavailable},
		{name: "no node holds the blob", nodes: "a0 b0", disk: oneBlobDisk{isEmpty: true}, want: oci.ErrManifestBlobUnknown},
		{name: "this disk fails", nodes: "a0 b0", disk: oneBlobDisk{isEmpty: true, writeErr: oci.ErrDiskFull}, want: oci.ErrDiskFull},
		{name: "the other zone fails", nodes: "a0 b0", refusal: oci.ErrUnavailable, want: oci.ErrUnavailable},
	} {
		synctest.Test(t, func(t *testing.T) {
			refuse := func(http.ResponseWriter, *http.Request) error { return cmp.Or[error](row.refusal, oci.ErrBlobUnknown) }
			b := newLoneBlobs(t, newRing(row.nodes).WithZoneSurvival(), &row.disk, refuse)

			err := b.ConfirmInTwoZones(t.Context(), func() ([]digest.Digest, error) { return []digest.Digest{testDigest}, row.listErr })
			if !errors.Is(err, row.want) {
				t.Errorf("%s: %v; want %v", row.name, err, row.want)
			}
		})
	}
}

// stagedText is a stagedBlob in memory.
type stagedText struct {
	content     []byte
	isDiscarded bool
}

func (s *stagedText) Size() int64 { return int64(len(s.content)) }
func (s *stagedText) Discard()    { s.isDiscarded = true }

func (s *stagedText) Append(_ context.Context, r io.Reader) error {
	rest, err := io.ReadAll(r)
	s.content = append(s.content, rest...)
	return err
}

func (s *stagedText) Commit(d digest.Digest) error {
	if digest.FromBytes(s.content) != d {
		return oci.ErrDigestInvalid
	}
	return nil
}

func TestStagedCopyIsConfirmedOnlyWithItsRestAndDigest(t *testing.T) {
	for _, row := range []struct {
		name   string
		staged string
		rest   io.Reader
		want   int
	}{
		{name: "complete", staged: testBlob, rest: strings.NewReader(""), want: http.StatusCreated},
		{name: "a byte is left", staged: "a laye", rest: strings.NewReader("r"), want: http.StatusCreated},
		{name: "a wrong rest", staged: "a laye", rest: strings.NewReader("R"), want: http.StatusBadRequest},
		{name: "a broken rest", staged: testBlob, rest: iotest.ErrReader(io.ErrUnexpectedEOF), want: http.StatusServiceUnavailable},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newLoneBlobs(t, newRing("a0 a1"), &oneBlobDisk{isEmpty: true}, nil)
			blob := &stagedText{content: []byte(row.staged)}
			entry := b.stagedCopies.getOrAdd("id", newStagedCopy(nil))
			entry.blob = blob
			close(entry.ended)
			offer := httptest.NewRequest(http.MethodPut, "/blobs/"+testDigest.String(), row.rest)
			offer.Header.Set(stagedHeader, "id")

			w := httptest.NewRecorder()
			b.PeerHandler().ServeHTTP(w, offer)
			if w.Code != row.want || !blob.isDiscarded {
				t.Errorf("%s: status %d, and the staged file is freed: %t; want %d and true", row.name, w.Code, blob.isDiscarded, row.want)
			}
			if n := b.Stats().BytesStaged; (n == int64(len(row.staged))) != (w.Code == http.StatusCreated) {
				t.Errorf("%s: %d bytes count as staged; want those of a stored copy", row.name, n)
			}
		})
	}
}

// failingAppend is a stagedBlob whose disk fails while another goroutine still reads the body.
type failingAppend struct {
	stagedText
	hasReadEnded atomic.Bool
}

func (s *failingAppend) Append(_ context.Context, r io.Reader) error {
	go func() {
		_, _ = io.Copy(io.Discard, r)
		s.hasReadEnded.Store(true)
	}()
	synctest.Wait()
	return oci.ErrDiskFull
}

// A read that outlasts the handler would send keep-alives on a finished response.
func TestThrottledRestOfAStagedCopyEndsWithItsRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newLoneBlobs(t, newRing("a0 b0"), &oneBlobDisk{isEmpty: true}, nil, func(cfg *BlobsConfig) { cfg.ZoneRate = 1000 })
		offer := httptest.NewRequestWithContext(peer.WithCaller(t.Context(), "b0"), http.MethodPut, "/", strings.NewReader(strings.Repeat("x", 1<<20)))
		offer.Header.Set("Flotilla-Cause", string(CausePush))
		blob := &failingAppend{}

		w := httptest.NewRecorder()
		err := b.commitStagedCopy(w, offer, blob, testDigest)
		synctest.Wait()

		if !errors.Is(err, oci.ErrDiskFull) || !blob.hasReadEnded.Load() {
			t.Errorf("the copy fails with %v, and the read has ended: %t; want a full disk, and true", err, blob.hasReadEnded.Load())
		}
		if header := w.Header().Get("Connection"); header != "close" {
			t.Errorf("after an unfinished body, the response has the header Connection: %q; want close", header)
		}
		if received, _ := b.Traffic(); len(received) != 1 || received[0].Cause != CausePush {
			t.Errorf("the traffic is %+v; want only that of a push", received)
		}
	})
}

// observedDisk calls onStored at the end of each Put.
type observedDisk struct {
	oneBlobDisk
	onStored func()
}

func (s *observedDisk) Put(ctx context.Context, d digest.Digest, size int64, r io.Reader) error {
	defer s.onStored()
	return s.oneBlobDisk.Put(ctx, d, size, r)
}

func TestReceivedCopyIsConfirmedOnlyIfItIsRightAndStays(t *testing.T) {
	for _, row := range []struct {
		name     string
		body     string
		nodesNow string // the membership once the copy is stored
		want     int
	}{
		{name: "the blob", body: testBlob, nodesNow: "a0", want: http.StatusCreated},
		{name: "other bytes", body: "x", nodesNow: "a0", want: http.StatusBadRequest},
		{name: "a drain begins meanwhile", body: testBlob, nodesNow: "a0:drains", want: http.StatusServiceUnavailable},
	} {
		synctest.Test(t, func(t *testing.T) {
			members := &fixedRing{ring: newRing("a0")}
			disk := &observedDisk{oneBlobDisk{isEmpty: true}, func() { members.ring = newRing(row.nodesNow) }}
			b := newLoneBlobs(t, members.ring, disk, nil, func(cfg *BlobsConfig) { cfg.Members = members })
			synctest.Wait()

			w := httptest.NewRecorder()
			b.PeerHandler().ServeHTTP(w, httptest.NewRequest(http.MethodPut, "/blobs/"+testDigest.String(), strings.NewReader(row.body)))
			if w.Code != row.want {
				t.Errorf("%s: the copy gets status %d; want %d", row.name, w.Code, row.want)
			}
		})
	}
}

func TestSingleCopyIsConfirmedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		others := &otherMembers{}
		r := ring.New(newRing("a0 a1 b0").Nodes(), 1).WithZoneSurvival()
		b := newLoneBlobs(t, r, &oneBlobDisk{}, others.serve)

		c := b.newConfirmation(r, testDigest, "", stagedUpload{})
		if claimed, isDone, err := c.claimNodesAndCheckQuorum(); len(claimed) > 0 || !isDone || err != nil {
			t.Errorf("a push claims %v, done: %t, %v; want it confirmed by this node alone", claimed, isDone, err)
		}
		if err := b.ConfirmInTwoZones(t.Context(), func() ([]digest.Digest, error) { return nil, oci.ErrUnavailable }); err != nil {
			t.Errorf("confirming existing blobs: %v; want success without a list", err)
		}
	})
}

func TestBrokenOfferIsRepeatedOnce(t *testing.T) {
	for breaks, wantStored := range map[int]bool{1: true, 2: false} {
		synctest.Test(t, func(t *testing.T) {
			b := newLoneBlobs(t, newRing("a0 a1"), &oneBlobDisk{}, func(w http.ResponseWriter, r *http.Request) error {
				_, _ = io.Copy(io.Discard, r.Body)
				breaks--
				if breaks >= 0 {
					return peerstest.ErrRefused
				}
				w.Header().Set(relayHeader, "a2")
				w.WriteHeader(http.StatusCreated)
				return nil
			})

			relayed, isCreated, err := b.sendCopy(t.Context(), "a1", testDigest, copyOffer{onSlow: func() {}, savesRoundTrips: true})
			if (err == nil) != wantStored || isCreated != wantStored || slices.Equal(relayed, []string{"a2"}) != wantStored {
				t.Errorf("the offer gives %v, created: %t, relayed to %v; want a stored and relayed copy: %t", err, isCreated, relayed, wantStored)
			}
		})
	}
}

// stallingDisk takes three bytes of the first download, which the others share, and no more.
type stallingDisk struct {
	oneBlobDisk
	hasBegun atomic.Bool
}

func (s *stallingDisk) ObtainFrom(ctx context.Context, _ digest.Digest, from Sender) error {
	if !s.hasBegun.Swap(true) {
		body, _, err := from.Next(ctx, 0)
		if err != nil {
			return err
		}
		defer body.Close()
		_, _ = io.ReadFull(body, make([]byte, 3))
	}
	<-ctx.Done()
	return ctx.Err()
}

func TestRunningDownloadIsNeitherConfirmedNorRelayed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		others := &otherMembers{holders: []string{"a1"}}
		b := newLoneBlobs(t, newRing("a0 a1 a2"), &stallingDisk{oneBlobDisk: oneBlobDisk{isEmpty: true}}, others.serve)
		go func() { _ = b.Adopt(t.Context(), testDigest) }()
		synctest.Wait()
		offer := httptest.NewRequest(http.MethodPut, "/blobs/"+testDigest.String(), nil)
		offer.Header.Set(relayHeader, "a2")

		w := httptest.NewRecorder()
		b.PeerHandler().ServeHTTP(w, offer)

		if h := w.Header(); w.Code != http.StatusAccepted || h.Get(progressHeader) != "3" || h.Get(relayHeader) != "" {
			t.Errorf("the offer gets status %d with %v; want %d, a progress of 3 bytes, and no relay", w.Code, h, http.StatusAccepted)
		}
	})
}
