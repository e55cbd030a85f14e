package reconcile

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// scene is one blob in a mesh with two owners and a node of weight 0. All have run for longer than Config.Settle.
type scene struct {
	*fakeMesh
	blob          digest.Digest
	first, second *fakeNode // the owners, by rank
	cache         *fakeNode
}

// runScene runs test as a subtest. Every node has a copy of the wanted blob, which was last used two days ago.
func runScene(t *testing.T, name string, test func(*testing.T, scene)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			m := newFakeMesh(t, 2, "a", "a", "a")
			s := scene{fakeMesh: m, blob: nthDigest(1), cache: m.nodes[2]}
			s.cache.update(func(n *ring.Node) { n.Weight = 0 })
			owners := m.Ring().Owners(s.blob)
			s.first = m.node(owners[0].ID)
			s.second = m.node(owners[1].ID)
			m.addBlob(s.blob, refWanted, m.nodes...)
			time.Sleep(48 * time.Hour)
			synctest.Wait() // orders the reads of the background tasks before the changes of the test
			test(t, s)
		})
	})
}

// update changes the node's entry in the membership.
func (n *fakeNode) update(change func(*ring.Node)) {
	n.mesh.mu.Lock()
	defer n.mesh.mu.Unlock()
	change(&n.mesh.members[slices.Index(n.mesh.nodes, n)])
}

func markDown(n *ring.Node)     { n.Down = true }
func markDraining(n *ring.Node) { n.Leaves = true }
func raiseWeight(n *ring.Node)  { n.Weight++ }

// deleteCopies deletes the blob from the given nodes.
func (s scene) deleteCopies(nodes ...*fakeNode) {
	for _, n := range nodes {
		delete(n.disk, s.blob)
	}
}

var errNoLeader = errors.New("no leader")

// TestRepair runs a pass on every node after the second owner has lost its copy.
func TestRepair(t *testing.T) {
	for name, row := range map[string]struct {
		change     func(scene)
		want       string // the copies that the first owner, the second and the cache attempt
		isRepaired bool
	}{
		"from another owner":                       {func(scene) {}, "[] [download repair] []", true},
		"from a node that is no owner":             {func(s scene) { s.deleteCopies(s.first) }, "[download repair] [download repair] []", true},
		"without a leader":                         {func(s scene) { s.syncErr = errNoLeader }, "[] [download repair] []", true},
		"one holder sends what is only referenced": {func(s scene) { s.refs[s.blob] = refReferenced }, "[send rebalance] [] []", true},
		"not a mirrored blob":                      {func(s scene) { s.refs[s.blob] = refCached }, "[] [] []", false},
		"not garbage":                              {func(s scene) { s.refs[s.blob] = refNone }, "[] [] []", false},
		"not to a full disk":                       {func(s scene) { s.second.isFull.Store(true) }, "[] [] []", false},
	} {
		runScene(t, name, func(t *testing.T, s scene) {
			s.deleteCopies(s.second)
			row.change(s)
			for _, n := range []*fakeNode{s.cache, s.first, s.second} {
				n.mustRunPass()
			}
			if got := fmt.Sprint(s.first.copied, s.second.copied, s.cache.copied); got != row.want || s.second.Has(s.blob) != row.isRepaired {
				t.Errorf("copies %s, want %s; repaired: %t", got, row.want, s.second.Has(s.blob))
			}
			if failures := s.second.ListFailures(); (len(failures) > 0) != s.second.isFull.Load() {
				t.Errorf("failures: %v", failures)
			}
		})
	}
}

// TestLostNeedsProof: each row but the first takes away one condition for recording a blob as lost.
func TestLostNeedsProof(t *testing.T) {
	for name, change := range map[string]func(scene){
		"proved":                            func(scene) {},
		"a node has a copy":                 func(s scene) { s.cache.store(s.blob) },
		"a node is silent":                  func(s scene) { s.cache.isSilent = true },
		"a node is down":                    func(s scene) { s.cache.update(markDown) },
		"a node goes down after its answer": func(s scene) { s.cache.onRequest = func() { s.cache.update(markDown) } },
		"the membership changes":            func(s scene) { s.cache.onRequest = func() { s.first.update(raiseWeight) } },
		"the metadata may be behind":        func(s scene) { s.syncErr = errNoLeader },
		"the last search fails":             func(s scene) { s.first.failsUpTo = s.blob },
	} {
		runScene(t, name, func(t *testing.T, s scene) {
			s.deleteCopies(s.nodes...)
			change(s)
			s.logLag = time.Hour
			s.first.mustRunPass()
			if s.lost[s.blob] && time.Since(s.lostSince).Round(time.Minute) != s.logLag {
				t.Errorf("pushes since %v keep the blob, which is not the log's time", s.lostSince)
			}
			if s.lost[s.blob] != (name == "proved") {
				t.Errorf("lost: %t", s.lost[s.blob])
			}
			if searches := len(s.first.copied); s.lost[s.blob] {
				s.first.mustRunPass()
				if len(s.first.copied) > searches {
					t.Error("each pass searches for a lost blob again")
				}
			}
			s.first.store(s.blob)
			s.first.mustRunPass()
			if s.lost[s.blob] {
				t.Error("a blob that has returned stays lost")
			}
		})
	}
}

func TestNewMemberMayHoldABlobThatSeemsLost(t *testing.T) {
	runScene(t, "it joins during the last search", func(t *testing.T, s scene) {
		p, err := s.first.newPass(t.Context())
		s.cache.update(raiseWeight)
		if err := errors.Join(err, p.recordLost(t.Context(), s.blob)); err != nil || s.lost[s.blob] {
			t.Errorf("lost: %t, %v", s.lost[s.blob], err)
		}
	})
}

// TestEviction asks the cache to evict its copy, by a pass and for a full disk.
func TestEviction(t *testing.T) {
	onlyCopy := func(s scene, state refState) {
		s.refs[s.blob] = state
		s.deleteCopies(s.first, s.second)
	}
	for name, row := range map[string]struct {
		change          func(scene)
		byPass, forRoom bool // whether the copy goes
	}{
		"all owners confirm":            {func(scene) {}, true, true},
		"the cache is within its limit": {func(s scene) { s.cache.cacheSize = blobSize }, false, true},
		"without a leader":              {func(s scene) { s.syncErr = errNoLeader }, false, true},
		"just after the start":          {func(s scene) { s.cache.started = time.Now() }, false, true},
		"an owner lacks it":             {change: func(s scene) { s.deleteCopies(s.second) }},
		"an owner is down":              {change: func(s scene) { s.second.update(markDown) }},
		"an owner is silent":            {change: func(s scene) { s.second.isSilent = true }},
		"it is pinned":                  {change: func(s scene) { s.pinned[s.blob] = 3 }},
		"an owner has another membership": {change: func(s scene) {
			s.second.self.Members = peerstest.Members{{ID: s.second.id, Weight: 1}}
		}},
		"it is used after the scan": {change: func(s scene) { s.second.onRequest = func() { s.cache.Touch(s.blob) } }},
		"an upstream has it":        {func(s scene) { onlyCopy(s, refCached) }, true, true},
		"a push relies on the mirrored copy": {change: func(s scene) {
			onlyCopy(s, refCached)
			s.cache.NotePush(s.blob)
		}},
		"an unapplied entry names the mirrored copy": {change: func(s scene) {
			onlyCopy(s, refCached)
			s.syncErr = errNoLeader
			s.unapplied = map[digest.Digest]bool{s.blob: true}
		}},
		"the mirrored copy is pinned": {change: func(s scene) {
			onlyCopy(s, refCached)
			s.pinned[s.blob] = 1
		}},
		"an upstream has it, and an owner is down": {func(s scene) {
			onlyCopy(s, refCached)
			s.second.update(markDown)
		}, true, true},
		"an owner has no room for it": {change: func(s scene) {
			s.deleteCopies(s.second)
			s.second.capacity = 1
		}},
		"another node keeps it for a pin": {func(s scene) { s.pinned[s.blob] = 1 }, true, true},
		"a push relies on a mirrored copy that the owners have": {change: func(s scene) {
			s.refs[s.blob] = refOrphaned
			s.cache.NotePush(s.blob)
		}},
		"nothing references it yet": {change: func(s scene) { s.addBlob(s.blob, refNone, s.cache) }},
		"nothing does, but it came from an upstream": {func(s scene) {
			onlyCopy(s, refNone)
			s.loose = map[digest.Digest]bool{s.blob: true}
		}, true, true},
		"only a manifest names it": {func(s scene) { s.refs[s.blob] = refReferenced }, true, true},
		"only a manifest names it, and an owner lacks it": {change: func(s scene) {
			s.refs[s.blob] = refReferenced
			s.deleteCopies(s.second)
		}},
		"a reader of ranges has paused": {func(s scene) { s.cache.NoteRangeRead(s.blob, blobSize) }, false, true},
		"a reader of ranges has left":   {func(s scene) { s.cache.rangeReads.Store(s.blob, time.Now().Add(-time.Hour)) }, true, true},
		"its upstream is gone":          {change: func(s scene) { onlyCopy(s, refOrphaned) }},
		"its upstream is gone, but one owner confirms": {func(s scene) {
			onlyCopy(s, refOrphaned)
			s.second.store(s.blob)
			s.first.update(markDown)
		}, true, true},
	} {
		runScene(t, name+", by a pass", func(t *testing.T, s scene) {
			s.cache.cacheSize = 1
			row.change(s)
			if h := s.cache.mustRunPass(); s.cache.Has(s.blob) == row.byPass || (h.Evicted == 1) != row.byPass {
				t.Errorf("held: %t; %d evicted", s.cache.Has(s.blob), h.Evicted)
			}
		})
		runScene(t, name+", for room", func(t *testing.T, s scene) {
			row.change(s)
			freed, _, err := s.cache.EvictForRoom(t.Context(), EvictionGoal{Bytes: 1})
			if err != nil || s.cache.Has(s.blob) == row.forRoom || (freed == blobSize) != row.forRoom {
				t.Errorf("held: %t; %d bytes freed; %v", s.cache.Has(s.blob), freed, err)
			}
		})
	}
}

func TestAHoldInTheCacheEndsWithItsRequestOrItsNode(t *testing.T) {
	for _, ended := range []string{"nothing", "request", "node"} {
		t.Run(ended, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				rc := &Reconciler{self: &peers.Self{}, rangeReadTTL: time.Minute}
				defer rc.self.Tasks.Close()
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				blob := digest.FromString("layer")
				rc.HoldInCache(ctx, blob)
				switch ended {
				case "request":
					cancel()
				case "node":
					rc.self.Tasks.Close()
				}
				time.Sleep(2 * rc.rangeReadTTL)
				p := &pass{Reconciler: rc}
				p.forgetOldRangeReads()
				if isHeld := p.mayBeReadInRanges(blobState{digest: blob}); isHeld != (ended == "nothing") {
					t.Errorf("held: %t", isHeld)
				}
			})
		})
	}
}

// TestGarbageCollection: each row but the first takes away one condition for deleting a copy.
func TestGarbageCollection(t *testing.T) {
	for name, change := range map[string]func(scene){
		"garbage":          func(scene) {},
		"it is referenced": func(s scene) { s.refs[s.blob] = refReferenced },
		"it is referenced, and there is no mirror": func(s scene) {
			s.refs[s.blob] = refReferenced
			s.first.upstreams = nil
		},
		"it is mirrored":                            func(s scene) { s.refs[s.blob] = refCached },
		"the metadata may be behind":                func(s scene) { s.syncErr = errNoLeader },
		"just after the start":                      func(s scene) { s.first.started = time.Now() },
		"within the grace period of the log's time": func(s scene) { s.logLag = 25 * time.Hour },
		"only the log's time is past the grace period": func(s scene) {
			s.first.store(s.blob)
			s.logLag = -48 * time.Hour
		},
		"within the grace period": func(s scene) { s.first.disk[s.blob] = time.Now().Add(-23 * time.Hour) },
	} {
		runScene(t, name, func(t *testing.T, s scene) {
			s.refs[s.blob] = refNone
			change(s)
			if h := s.first.mustRunPass(); s.first.Has(s.blob) == (name == "garbage") || s.first.Has(s.blob) != (h.Dropped == 0) {
				t.Errorf("held: %t; %d dropped", s.first.Has(s.blob), h.Dropped)
			}
		})
	}
}

// TestDrainWaitsForConfirmedCopies: a node may leave only if every owner confirms its copy, and so keeps it.
func TestDrainWaitsForConfirmedCopies(t *testing.T) {
	for name, change := range map[string]func(scene){
		"confirmed":                       func(scene) {},
		"an owner lacks it":               func(s scene) { s.deleteCopies(s.second) },
		"an owner is down":                func(s scene) { s.second.update(markDown) },
		"an owner is silent":              func(s scene) { s.second.isSilent = true },
		"an owner has another membership": func(s scene) { s.second.self.Members = peerstest.Members{{ID: s.second.id, Weight: 1}} },
	} {
		runScene(t, name, func(t *testing.T, s scene) {
			s.cache.update(markDraining)
			change(s)
			if h := s.cache.mustRunPass(); !h.Leaves || (h.OnlyHere == 0) != (name == "confirmed") {
				t.Errorf("%d blobs are only here", h.OnlyHere)
			}
			if age := time.Since(s.first.lastUse(s.blob)); age > time.Minute {
				t.Errorf("the confirmed copy was last used %v ago", age)
			}
		})
	}
}

// TestDrainHandsOverOnlyCopy covers each way in which the metadata can reference a blob.
func TestDrainHandsOverOnlyCopy(t *testing.T) {
	for name, row := range map[string]struct {
		state  refState
		copies int // on the owners, in the end
	}{
		"wanted":               {refWanted, 2},
		"referenced":           {refReferenced, 2},
		"mirrored":             {refCached, 1},
		"its upstream is gone": {refOrphaned, 1},
		"just pushed":          {refNone, 2},
	} {
		runScene(t, name, func(t *testing.T, s scene) {
			s.deleteCopies(s.first, s.second)
			s.addBlob(s.blob, row.state, s.cache)
			s.cache.update(markDraining)
			<-s.first.Due()
			<-s.second.Due()
			if h := s.cache.mustRunPass(); h.OnlyHere != 1 {
				t.Errorf("%d blobs are only here at first", h.OnlyHere)
			}
			copies := 0
			for _, owner := range []*fakeNode{s.first, s.second} {
				if len(owner.Due()) > 0 { // the draining node has nudged it
					owner.mustRunPass()
				}
				copies += len(owner.listDisk())
			}
			if h := s.cache.mustRunPass(); h.OnlyHere != 0 || copies != row.copies {
				t.Errorf("%d blobs are only here, and the owners have %d copies", h.OnlyHere, copies)
			}
		})
	}
}
