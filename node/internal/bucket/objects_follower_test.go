package bucket

import (
	"bytes"
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
)

// replicaNetwork connects replicas. While isCut is set, it carries Raft's heartbeats and entries, but no requests.
type replicaNetwork struct {
	t        *testing.T
	replicas sync.Map // of connectedReplica, by ID
	isCut    atomic.Bool
	// onRequest, if set, is called once, before the next request arrives.
	onRequest atomic.Pointer[func()]
}

type connectedReplica struct {
	raftAddr string
	handler  http.Handler
}

func (n *replicaNetwork) open(id string) *metadata.Catalog {
	catalog, raftAddr := catalogtest.Open(n.t, metadata.Config{
		Dir: n.t.TempDir(), ID: id, Dial: n.dial, Client: &http.Client{Transport: replicaTransport{n, id}},
		Alive: func() []string { return []string{catalogtest.NodeID, otherNodeID} },
	})
	n.t.Cleanup(func() { _ = catalog.Close() })
	n.replicas.Store(id, connectedReplica{raftAddr, catalog.PeerHandler()})
	return catalog
}

func (n *replicaNetwork) dial(ctx context.Context, id string) (net.Conn, error) {
	to, isOpen := n.replicas.Load(id)
	if !isOpen {
		return nil, errRefused
	}
	return simnet.Of(n.t).DialContext(ctx, "tcp", to.(connectedReplica).raftAddr)
}

// replicaTransport sends the requests of one replica.
type replicaTransport struct {
	network *replicaNetwork
	caller  string
}

func (rt replicaTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	to, isOpen := rt.network.replicas.Load(r.URL.Host)
	if !isOpen || rt.network.isCut.Load() {
		return nil, errRefused
	}

	if onRequest := rt.network.onRequest.Swap(nil); onRequest != nil {
		(*onRequest)()
	}
	r = r.Clone(peer.WithCaller(r.Context(), rt.caller))
	if r.Body == nil {
		r.Body = http.NoBody
	}
	w := httptest.NewRecorder()
	to.(connectedReplica).handler.ServeHTTP(w, r)
	return w.Result(), nil
}

// serveFrom replaces the Service by one of the member id, whose replica is catalog.
func (f *fixture) serveFrom(id string, catalog *metadata.Catalog) {
	cfg := f.cfg
	cfg.ID = id
	cfg.Catalog = catalog
	cfg.Settings = api.Settings(catalog)
	f.catalog = catalog
	f.Service = New(cfg)
}

// newFollower returns the fixture of a second member, after the leader has saved the layer.
func newFollower(t *testing.T) (f *fixture, leader *metadata.Catalog, network *replicaNetwork) {
	f = newFixture(t)
	network = &replicaNetwork{t: t}
	leader = network.open(catalogtest.NodeID)
	f.must(leader.Found(t.Context(), f.catalog.Cluster(), f.catalog.Members()[0]))
	f.must(leader.LinkBlob(t.Context(), "app", f.layer, int64(len(layerContent)), time.Now()))
	f.serveFrom(catalogtest.NodeID, leader)
	f.must(f.apply("{url: s3://one}"))
	f.saveLayer()

	follower := network.open(otherNodeID)
	member := metadata.Member{ID: otherNodeID, Name: "n2", Key: bytes.Repeat([]byte{2}, 32), Zone: "a", Weight: 1, Level: metadata.FeatureLevel}
	f.must(leader.Join(t.Context(), member))
	for began := time.Now(); follower.Status().Leader == "" || follower.Sync(t.Context()) != nil; time.Sleep(100 * time.Millisecond) {
		if time.Since(began) > time.Minute {
			t.Fatalf("the follower's status is %+v, want it to catch up", follower.Status())
		}
	}
	f.serveFrom(otherNodeID, follower)
	return f, leader, network
}

// A follower that may have missed the removal of the bucket or of a mark must not let its disk give up a copy.
func TestFollowerActsOnlyAfterCatchingUp(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		f, leader, network := newFollower(t)
		for _, isCut := range []bool{false, true, false} {
			network.isCut.Store(isCut)

			isConfirmed := f.confirmLayer()

			if got := f.catalog.Status().Leader; got != catalogtest.NodeID {
				t.Fatalf("the follower's leader is %q, want the founder throughout", got)
			}
			if isConfirmed == isCut {
				t.Errorf("with requests to the leader cut: %t, the object is confirmed: %t, want %t", isCut, isConfirmed, !isCut)
			}
		}

		unsaved := digest.FromString("unsaved")
		f.must(leader.LinkBlob(t.Context(), "app", unsaved, 1, time.Now()))
		for _, isCut := range []bool{false, true} {
			network.isCut.Store(isCut)

			_, targetErr := f.syncTarget(t.Context())
			lossErr := f.noteLoss(t.Context(), f.current())
			mayHave := f.MayHave(t.Context(), unsaved)

			if (targetErr != nil) != isCut || (lossErr != nil) != isCut {
				t.Errorf("with requests to the leader cut: %t, a save gets %v and a loss %v; want errors only then", isCut, targetErr, lossErr)
			}
			if mayHave != isCut {
				t.Errorf("with requests to the leader cut: %t, the bucket may have an unmarked blob: %t, want %[1]t", isCut, mayHave)
			}
			if f.MayHave(t.Context(), digest.FromString("unknown")) {
				t.Errorf("with requests to the leader cut: %t, the bucket may have an unknown blob, want it denied", isCut)
			}
		}
	})
}

// Other members may have evicted a blob before this one has applied its mark.
func TestFollowerCatchesUpBeforeItDeniesABlob(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		f, leader, network := newFollower(t)
		linked, lastCopy := digest.FromString("linked"), digest.FromString("last copy")
		image := oci.Manifest{MediaType: oci.TypeImage, Digest: digest.FromString("image"), Size: 2, Blobs: []oci.Descriptor{{Digest: lastCopy, Size: 1}}}
		f.must(leader.LinkBlob(t.Context(), "app", linked, 1, time.Now()))
		f.must(leader.LinkBlob(t.Context(), "app", lastCopy, 1, time.Now()))
		f.must(leader.PutManifest(t.Context(), metadata.Put{Repo: "app", Manifest: image, Body: []byte("{}")}))
		_, err := leader.UnlinkBlob(t.Context(), "app", lastCopy)
		f.must(err)
		save := f.begin("s2")
		f.sendStep(admin.BucketSaveStep{ID: save.ID, End: &admin.BucketSaveEnd{HasMarkedUnlinked: true}})
		f.currentFindings(f.current())

		for _, d := range []digest.Digest{linked, lastCopy} {
			mark := func() {
				if err := leader.RecordBucketSave(t.Context(), metadata.BucketSave{ID: save.ID, Blobs: []digest.Digest{d}}); err != nil {
					t.Errorf("marking %s gives %v", d, err)
				}
			}
			network.onRequest.Store(&mark)

			if !f.MayHave(t.Context(), d) {
				t.Errorf("the follower denies %s, want the leader's new mark to count", d)
			}
		}
	})
}

// The new save lists the objects after the loss, so it needs no note.
func TestLossIsNoErrorIfASaveBeginsMeanwhile(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		f, leader, network := newFollower(t)
		target := f.current()
		beginSave := func() {
			step := metadata.BucketSave{ID: "next", BeginsIn: metadata.BucketSettingPrefix + target.settingID}
			if err := leader.RecordBucketSave(t.Context(), step); err != nil {
				t.Errorf("beginning a save gives %v", err)
			}
		}
		// The first request catches up, and the second one records the loss.
		awaitSecondRequest := func() { network.onRequest.Store(&beginSave) }
		network.onRequest.Store(&awaitSecondRequest)

		err := f.noteLoss(t.Context(), target)

		if id, _ := leader.BucketSaveID(); err != nil || id != "next" {
			t.Errorf("noting the loss gives %v and leaves the save %q, want no error and the new save", err, id)
		}
	})
}
