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
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/linkqueue"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const testBlob = "a layer"

var testDigest = digest.FromString(testBlob)

// oneBlobDisk is a Local that holds testBlob, unless isEmpty is set.
type oneBlobDisk struct {
	Local
	isEmpty bool
}

func (s *oneBlobDisk) Full() error                       { return nil }
func (s *oneBlobDisk) Has(digest.Digest) bool            { return !s.isEmpty }
func (s *oneBlobDisk) Touch(digest.Digest) (int64, bool) { return int64(len(testBlob)), !s.isEmpty }

func (s *oneBlobDisk) Open(context.Context, digest.Digest) (io.ReadSeekCloser, int64, error) {
	return struct {
		io.ReadSeeker
		io.Closer
	}{strings.NewReader(testBlob), io.NopCloser(nil)}, int64(len(testBlob)), nil
}

// servingBucket has no blobs, but could take those of zone a.
type servingBucket struct{ noBucket }

func (servingBucket) ServesZone(zone string) bool { return zone == "a" }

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
		nodes = append(nodes, n)
	}
	return ring.New(nodes, 3)
}

// newLoneBlobs returns the member a0 of r, whose requests go to others.
func newLoneBlobs(t *testing.T, r *ring.Ring, local Local, others peerstest.Handler) *Blobs {
	b := NewBlobs(BlobsConfig{
		ID: "a0", Zone: "a", Local: local, Members: fixedRing{r.Nodes(), r}, Bucket: servingBucket{},
		Client: peerstest.NewClient("a0", others), Log: slog.New(slog.DiscardHandler),
	})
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
				c.transfers[n.ID] = &copyTransfer{node: n, state: row.states[n.ID], isOverdue: n.ID == row.overdue}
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
		answer       error // of every other node
		want         error
		wantText     string
		wantRetries  bool
	}{
		{name: "stored", nodes: "a0 a1"},
		{name: "no members", want: oci.ErrUnavailable, wantText: "not known yet"},
		{name: "a node fails", nodes: "a0 a1", answer: oci.ErrUnavailable, want: oci.ErrUnavailable, wantText: "only 1 of 2"},
		{name: "a bucket can make room", nodes: "a0 a1", answer: oci.ErrDiskFull, want: oci.ErrDiskFull},
		{name: "no bucket can", nodes: "a0 b0", answer: oci.ErrDiskFull, want: oci.ErrUnavailable, wantText: "only 1 of 2"},
		{name: "a zone fails", nodes: "a0 a1 b0", survivesZone: true, answer: oci.ErrDiskFull, want: oci.ErrUnavailable, wantText: "two zones", wantRetries: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newRing(row.nodes)
			if row.survivesZone {
				r = r.WithZoneSurvival()
			}
			b := newLoneBlobs(t, r, &oneBlobDisk{}, func(http.ResponseWriter, *http.Request) error { return row.answer })

			began := time.Now()
			err := b.Renew(t.Context(), testDigest)
			if !errors.Is(err, row.want) || !strings.Contains(fmt.Sprint(err), row.wantText) {
				t.Errorf("%s: %v; want %v with %q", row.name, err, row.want, row.wantText)
			}
			if took := time.Since(began); (took > stall) != row.wantRetries || (took > 0) != row.wantRetries || took > 2*stall {
				t.Errorf("%s: the push takes %v; want retries for %v: %t", row.name, took, stall, row.wantRetries)
			}
		})
	}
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
		{name: "the push ends", takes: 2 * durable, pushLimit: time.Minute, wantTime: time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			b := newLoneBlobs(t, newRing("a0 a1"), &oneBlobDisk{}, func(w http.ResponseWriter, _ *http.Request) error {
				if !row.isStalled {
					w.Header().Set(progressHeader, fmt.Sprint(time.Since(began).Milliseconds()))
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
		wantFirst  copyState
		wantRest   string
		wantCopies int64
	}{
		{name: "stored", wantFirst: copyStored, wantRest: "b1", wantCopies: 1},
		{name: "stored and relayed", relayed: []string{"b1"}, wantFirst: copyStored, wantCopies: 2},
		{name: "failed", err: oci.ErrUnavailable, wantFirst: copyFailed, wantRest: "b1,b2"},
		{name: "failed at the shutdown", err: context.Canceled, isEnding: true, wantFirst: copyFailed, wantRest: "b1"},
		{name: "the link's queue is full", err: linkqueue.ErrBusy, wantFirst: copyFailed},
	} {
		r := newRing("b0 b1 b2 a0")
		var nodes []ring.Node
		for _, id := range []string{"b0", "b1", "b2"} {
			n, _ := r.Node(id)
			nodes = append(nodes, n)
		}
		p := newLoneBlobs(t, r, &oneBlobDisk{}, nil).newPlacement(testDigest, nodes[:2], nodes[2:])

		rest := p.advanceLane(p.lanes[0], row.relayed, row.err, !row.isEnding)
		if first := p.transfers["b0"].state; first != row.wantFirst || joinIDs(rest) != row.wantRest || p.copiesMade.Load() != row.wantCopies {
			t.Errorf("%s: state %d, then %q, with %d copies; want %d, %q and %d",
				row.name, first, joinIDs(rest), p.copiesMade.Load(), row.wantFirst, row.wantRest, row.wantCopies)
		}
		if state := p.transfers["b1"].state; state == copyStored || (state == copySending) != (len(rest) > 0) || len(p.changed) == 0 {
			t.Errorf("%s: the next node has the state %d; want it claimed if it is left, never stored, and the push woken", row.name, state)
		}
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

// markingBucket says that it has every blob, so that Blobs remembers each push as a repeated one.
type markingBucket struct{ noBucket }

func (markingBucket) Has(digest.Digest) bool { return true }

// failingDisk holds nothing, and stores nothing.
type failingDisk struct{ oneBlobDisk }

func (*failingDisk) Put(context.Context, digest.Digest, int64, io.Reader) error {
	return oci.ErrDiskFull
}

func (*failingDisk) Obtain(context.Context, digest.Digest, func(context.Context, int64) (io.ReadCloser, int64, error)) error {
	return oci.ErrDiskFull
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
		b := NewBlobs(BlobsConfig{
			ID: "a0", Zone: "a", Members: peerstest.Members{{ID: "a0", Zone: "a", Weight: 1}},
			Local: &failingDisk{oneBlobDisk{isEmpty: true}}, Bucket: markingBucket{}, Log: slog.New(slog.DiscardHandler),
		})
		t.Cleanup(b.Close)

		err := row.push(b)
		if isProtected := b.reconciler.HasRepeatedPushes(); !errors.Is(err, row.wantErr) || isProtected != row.wantProtected {
			t.Errorf("%s: %v, and the blob is protected: %t; want %v and %t", row.name, err, isProtected, row.wantErr, row.wantProtected)
		}
	}
}
