package reconcile

import (
	"errors"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

func (n *fakeNode) mustBeginPass() *pass {
	n.mesh.t.Helper()
	p, err := n.newPass(n.mesh.t.Context())
	if err != nil {
		n.mesh.t.Fatal(err)
	}
	return p
}

// takePassDue reports whether a pass was asked for since its last call.
func (n *fakeNode) takePassDue() bool {
	select {
	case <-n.passDue:
		return true
	default:
		return false
	}
}

func (n *fakeNode) readStats() (stats peers.Stats) {
	n.self.Stats.Update(func(s *peers.Stats) { stats = *s })
	return stats
}

func TestEachFactAloneStopsACopy(t *testing.T) {
	for _, row := range []struct {
		name string
		blobFacts
		want reconcileAction
	}{
		{"a stand-in lacks it", blobFacts{held: true, refState: refWanted, lackingStandIns: 1}, actionSend},
		{"and so does this node", blobFacts{refState: refWanted, lackingStandIns: 1}, actionKeep},
		{"but nothing wants it", blobFacts{held: true, refState: refReferenced, lackingStandIns: 1}, actionKeep},
		{"an owner and this node lack it", blobFacts{refState: refReferenced, lackingOwners: 1, ranksFirst: true}, actionKeep},
		{"a handover to no owner", blobFacts{held: true, needsHandover: true}, actionKeep},
		{"a handover without a copy", blobFacts{lackingOwners: 1, needsHandover: true}, actionKeep},
		{"a handover that a better rank makes", blobFacts{held: true, refState: refReferenced, lackingOwners: 1, needsHandover: true}, actionKeep},
		{"a last search by no owner", blobFacts{refState: refWanted, deniedByAll: true, ranksFirst: true}, actionKeep},
		{"one for the only copy", blobFacts{held: true, isOwner: true, refState: refWanted, deniedByAll: true, ranksFirst: true}, actionKeep},
		{"one for an unwanted blob", blobFacts{isOwner: true, refState: refReferenced, deniedByAll: true, ranksFirst: true}, actionKeep},
	} {
		if got := decideAction(row.blobFacts); got != row.want {
			t.Errorf("%s: action %d, want %d", row.name, got, row.want)
		}
	}
}

func TestBlobIsSoughtAsLostOnlyIfAllDenyIt(t *testing.T) {
	runScene(t, "at its owner", func(t *testing.T, s scene) {
		others := []string{s.second.id, s.cache.id}
		denied := blobState{isOwner: true, nonHolders: others}
		for _, row := range []struct {
			name string
			v    blobState
			want bool
		}{
			{"all deny it", denied, true},
			{"this node has it", blobState{isOwner: true, held: true, nonHolders: others}, false},
			{"a member has had it", blobState{isOwner: true, holders: others[:1], nonHolders: others}, false},
			{"this node does not own it", blobState{nonHolders: others}, false},
			{"a member is silent", blobState{isOwner: true, nonHolders: others[:1]}, false},
		} {
			if got := s.first.mustBeginPass().isDeniedByAll(&row.v); got != row.want {
				t.Errorf("if %s, the blob is denied: %t, want %t", row.name, got, row.want)
			}
		}

		s.cache.update(markDown)
		if s.first.mustBeginPass().isDeniedByAll(&denied) {
			t.Error("the blob is denied although a member has gone down, want no proof")
		}
	})
}

func TestOnlyTheBestHolderSends(t *testing.T) {
	runScene(t, "of two owners", func(t *testing.T, s scene) {
		for n, other := range map[*fakeNode]*fakeNode{s.first: s.second, s.second: s.first, s.cache: s.second} {
			v := blobState{held: true, owners: s.Ring().Owners(s.blob), holders: []string{other.id}}
			if got := n.mustBeginPass().gatherFacts(&v).ranksFirst; got != (n == s.first) {
				t.Errorf("%s ranks before %s: %t, want only the first owner to", n.id, other.id, got)
			}
		}
		if s.second.mustBeginPass().gatherFacts(&blobState{isOwner: true}).ranksFirst {
			t.Error("an owner that neither holds nor reports the blob ranks first, want the reporter to")
		}
	})
}

func TestOnlyADrainingNodeServesStandIns(t *testing.T) {
	runScene(t, "that lack the blob", func(t *testing.T, s scene) {
		standIn := []ring.Node{{ID: "stand-in"}}
		v := blobState{digest: s.blob, held: true, refState: refWanted, owners: standIn, nonHolders: []string{"stand-in"}}
		v.placement.Homes = standIn
		for isDraining, want := range map[bool]int{false: 0, true: 1} {
			p := s.cache.mustBeginPass()
			p.health.Leaves = isDraining
			if got := p.gatherFacts(&v).lackingStandIns; got != want {
				t.Errorf("draining: %t: the node sends to %d stand-ins, want %d", isDraining, got, want)
			}

			p.ownsBlobs = false
			if got := p.gatherFacts(&blobState{held: true, lastUsed: time.Now()}).needsHandover; got != isDraining {
				t.Errorf("draining: %t: the node hands over the blob of a running push: %t, want %t", isDraining, got, isDraining)
			}
		}

		p := s.cache.mustBeginPass()
		p.health.Leaves = true
		for _, holders := range [][]string{nil, {s.first.id}} {
			if got := p.gatherFacts(&blobState{held: true, refState: refOrphaned, holders: holders}).needsHandover; got != (holders == nil) {
				t.Errorf("a mirrored blob with the holders %v is handed over: %t, want that only for the last copy", holders, got)
			}
		}
	})
}

func TestEachDutyAloneKeepsAConfirmedCopy(t *testing.T) {
	runScene(t, "of a wanted blob", func(t *testing.T, s scene) {
		for name, change := range map[string]func(*blobState){
			"none":            func(*blobState) {},
			"an owner's":      func(v *blobState) { v.isOwner = true },
			"a second zone's": func(v *blobState) { v.isNeededHere = true },
		} {
			v := blobState{held: true, refState: refWanted, owners: s.Ring().Owners(s.blob), holders: []string{s.first.id, s.second.id}}
			change(&v)
			want := name == "none"
			if isConfirmed := s.cache.mustBeginPass().isConfirmedByOwners(&v); v.isSurplus() != want || isConfirmed != want {
				t.Errorf("with the duty %q, surplus: %t, dispensable: %t; want %t", name, v.isSurplus(), isConfirmed, want)
			}
		}
		if (&blobState{refState: refCached}).isSurplus() {
			t.Error("a blob without a copy is surplus, want only copies to be")
		}

		for _, v := range []blobState{
			{digest: s.blob, pinnedCopies: 3, held: true},
			{digest: s.blob, pinnedCopies: 3, refusers: []string{s.first.id}},
		} {
			s.first.mustBeginPass().placeBlob(&v)
			if !v.isOwner || !v.isNeededHere || v.isOwnedOnlyForPin {
				t.Errorf("a home places the blob as %+v, want it needed for more than its pin", v)
			}
		}
	})
	runScene(t, "of a zone that has returned", func(t *testing.T, s scene) {
		s.cache.update(func(n *ring.Node) { *n = ring.Node{ID: n.ID, Zone: "b", Out: true} })
		p := s.cache.mustBeginPass()
		p.ring = p.ring.WithZoneSurvival()
		v := blobState{digest: s.blob, held: true}
		p.placeBlob(&v)
		if !v.isNeededHere {
			t.Error("the only copy in the second zone is not needed, want it kept")
		}
	})
}

func TestOnlyKeepersConfirmForAPin(t *testing.T) {
	runScene(t, "that are no homes", func(t *testing.T, s scene) {
		s.replicas = 1
		var ds []digest.Digest
		for i := range 60 {
			ds = append(ds, digest.FromBytes([]byte{byte(i)}))
			s.pinned[ds[i]] = i % 2
		}
		for _, n := range []*fakeNode{s.second, s.cache} {
			n.update(func(n *ring.Node) { *n = ring.Node{ID: n.ID, Zone: "b", Weight: 1} })
			n.self.Zone = "b"
		}

		for _, n := range s.nodes {
			want := map[digest.Digest]bool{}
			for _, d := range ds {
				isKeeper := s.pinned[d] > 0 && s.Ring().Keepers(d, n.self.Zone, 1)[0].ID == n.id
				if isKeeper && s.Ring().Owners(d)[0].ID != n.id {
					want[d] = true
				}
			}
			if got, err := n.keptOnlyForPins(s.Ring(), ds); !maps.Equal(got, want) || err != nil {
				t.Errorf("%s keeps %v for pins, %v; want %v", n.id, got, err, want)
			}
		}
	})
}

func TestAnotherMembershipGetsNeitherConfirmationsNorRefusals(t *testing.T) {
	runScene(t, "from a full owner", func(t *testing.T, s scene) {
		s.first.isFull.Store(true)
		ds := []digest.Digest{s.blob, nthDigest(2)}
		for membership, want := range map[string][]ring.CopyState{
			s.Ring().Fingerprint(): {ring.CopyHeld, ring.CopyRefused},
			"another":              {ring.CopyMissing, ring.CopyMissing},
		} {
			if got, err := s.cache.FetchCopyStates(t.Context(), s.first.id, ds, membership); !slices.Equal(got, want) || err != nil {
				t.Errorf("under the membership %s, the states are %v, %v; want %v", membership, got, err, want)
			}
		}
	})
}

func TestOnlyRanksOfMirroredBlobsShortenTheirStay(t *testing.T) {
	runScene(t, "of the same age", func(t *testing.T, s scene) {
		p := s.cache.mustBeginPass()
		s.ranks = map[digest.Digest]EvictionRank{nthDigest(1): RankUntagged, nthDigest(2): RankUntagged}
		old, future := time.Now().Add(-time.Hour), time.Now().Add(time.Hour)
		err := p.queueSurplus([]blobState{
			{digest: nthDigest(1), held: true, refState: refCached, lastUsed: old},
			{digest: nthDigest(2), held: true, refState: refCached, lastUsed: future},
			{digest: nthDigest(3), held: true, refState: refWanted, lastUsed: old},
		})

		var ages []time.Duration
		for _, v := range p.surplus.sorted() {
			ages = append(ages, v.evictionAge)
		}
		if want := []time.Duration{2 * time.Hour, time.Hour, -time.Hour}; !slices.Equal(ages, want) || err != nil {
			t.Errorf("the copies count as %v old, %v; want %v", ages, err, want)
		}
	})
}

func TestPassAsksForAnotherOnlyIfItsListWasTooShort(t *testing.T) {
	for _, row := range []struct {
		limit                int64
		isTruncated, wantDue bool
	}{{blobSize - 1, true, true}, {blobSize, true, false}, {blobSize - 1, false, false}} {
		runScene(t, "one blob stays", func(t *testing.T, s scene) {
			s.cache.cacheSize = row.limit
			p := s.cache.mustBeginPass()
			p.health.CacheBytes = blobSize
			p.surplus.truncated = row.isTruncated
			s.cache.takePassDue()
			if err := p.evictSurplus(t.Context()); err != nil || s.cache.takePassDue() != row.wantDue {
				t.Errorf("with %+v the pass ends with %v, want another one: %t", row, err, row.wantDue)
			}
		})
	}
}

func TestLongEvictionsAreSplitIntoRequests(t *testing.T) {
	for name, evict := range map[string]func(scene) error{
		"by a pass": func(s scene) error {
			s.cache.cacheSize = blobSize
			return s.cache.RunPass(s.t.Context())
		},
		"for room": func(s scene) error {
			_, _, err := s.cache.EvictForRoom(s.t.Context(), EvictionGoal{Files: peers.MaxHoldingsDigests + 1})
			return err
		},
	} {
		runScene(t, name, func(t *testing.T, s scene) {
			for i := range peers.MaxHoldingsDigests + 1 {
				s.addBlob(nthDigest(2+i), refWanted, s.nodes...)
			}
			time.Sleep(time.Hour)

			err := evict(s)

			stats := s.cache.readStats()
			if left := len(s.cache.listDisk()); left != 1 || err != nil || stats.Evicted != peers.MaxHoldingsDigests+1 || stats.EvictedBytes != blobSize*(peers.MaxHoldingsDigests+1) {
				t.Errorf("%d copies are left, %v, with %+v; want one, and the others counted", left, err, stats)
			}
		})
	}
}

func TestOwnersAreAskedOnlyIfTheirAnswersCanSuffice(t *testing.T) {
	failRequests := func(n int) func(scene, *pass) {
		return func(s scene, p *pass) { p.failedRequests[s.second.id] = n }
	}
	for name, row := range map[string]struct {
		change              func(scene, *pass)
		state               refState
		want                error
		wantAsked, wantGone bool
	}{
		"a wanted blob":        {failRequests(maxFailedRequests - 1), refWanted, nil, true, true},
		"a silent owner":       {failRequests(maxFailedRequests), refWanted, nil, false, false},
		"an orphaned blob":     {failRequests(maxFailedRequests), refOrphaned, nil, true, true},
		"a cached blob":        {failRequests(0), refCached, nil, false, true},
		"an owner is down":     {func(s scene, _ *pass) { s.second.update(markDown) }, refWanted, nil, false, false},
		"a changed membership": {func(s scene, _ *pass) { s.second.update(raiseWeight) }, refWanted, errMembershipChanged, false, false},
	} {
		runScene(t, name, func(t *testing.T, s scene) {
			p := s.cache.mustBeginPass()
			row.change(s, p)
			isAsked := false
			s.first.onRequest = func() { isAsked = true }

			freed, err := p.evictBatch(t.Context(), []blobState{{digest: s.blob, size: blobSize, held: true, refState: row.state, lastUsed: s.cache.lastUse(s.blob)}})

			if isGone := !s.cache.Has(s.blob); !errors.Is(err, row.want) || isAsked != row.wantAsked || isGone != row.wantGone || (freed > 0) != isGone {
				t.Errorf("freed %d bytes, %v, asked: %t, gone: %t; want %v, %t and %t", freed, err, isAsked, isGone, row.want, row.wantAsked, row.wantGone)
			}
		})
	}
}

func TestEvictionForRoomSparesCopiesWithReaders(t *testing.T) {
	now := time.Now()
	for _, row := range []struct {
		size int64
		age  time.Duration
		want bool
	}{{1 << 20, 10*time.Second - 1, true}, {1<<20 + 1, 0, false}, {1, 10 * time.Second, false}, {1, -10 * time.Second, false}} {
		if got := (&pass{startedAt: now}).mayAwaitReader(blobState{size: row.size, lastUsed: now.Add(-row.age)}); got != row.want {
			t.Errorf("%d bytes that were used %v ago may await a reader: %t, want %t", row.size, row.age, got, row.want)
		}
	}

	for headroom, wantKept := range map[int64]bool{-1: true, 0: false} {
		runScene(t, "that read ranges", func(t *testing.T, s scene) {
			s.cache.rangeReads.Store(s.blob, time.Now())
			s.cache.takePassDue()
			_, _, err := s.cache.EvictForRoom(t.Context(), EvictionGoal{Bytes: 1, Headroom: headroom})
			if isKept, isDue := s.cache.Has(s.blob), s.cache.takePassDue(); isKept != wantKept || isDue == wantKept || err != nil {
				t.Errorf("with the headroom %d, kept: %t, pass due: %t, %v; want it kept: %t, and a pass after an eviction", headroom, isKept, isDue, err, wantKept)
			}
		})
	}
}

func TestEvictionForRoomUsesCurrentFacts(t *testing.T) {
	for name, row := range map[string]struct {
		change        func(scene)
		wantEvictable int64
	}{
		"an unapplied entry beside a leader": {func(s scene) { s.unapplied = map[digest.Digest]bool{s.blob: true} }, blobSize},
		"an owner that has no room": {func(s scene) {
			s.cache.update(raiseWeight)
			for !slices.Equal(s.Ring().Owners(s.blob), slices.DeleteFunc(s.Ring().Rank(s.blob), func(n ring.Node) bool { return n.ID == s.cache.id })) {
				s.first.update(raiseWeight)
				s.second.update(raiseWeight)
			}
			s.deleteCopies(s.second)
			s.second.capacity = 1
			s.cache.memberRooms.Store(s.second.id, int64(1))
		}, 0},
	} {
		runScene(t, name, func(t *testing.T, s scene) {
			row.change(s)
			_, evictable, err := s.cache.EvictForRoom(t.Context(), EvictionGoal{Bytes: 2 * blobSize, IsAllOrNothing: true})
			if evictable != row.wantEvictable || err != nil {
				t.Errorf("%d bytes are evictable, %v; want %d", evictable, err, row.wantEvictable)
			}
		})
	}

	for logLag, wantKept := range map[time.Duration]bool{0: false, -1000 * time.Hour: true} {
		runScene(t, "a use in the future", func(t *testing.T, s scene) {
			s.fillCache(2)
			s.cache.disk[nthDigest(1)] = time.Now().Add(1000 * time.Hour)
			s.cache.disk[nthDigest(2)] = time.Now().Add(-time.Minute)
			s.logLag = logLag

			_, _, err := s.cache.EvictForRoom(t.Context(), EvictionGoal{Bytes: 1})
			if isKept := s.cache.Has(nthDigest(1)); isKept != wantKept || s.cache.Has(nthDigest(2)) == isKept || err != nil {
				t.Errorf("with the log %v behind, evicted %v, %v; want the use believed: %t", logLag, s.listEvicted(), err, wantKept)
			}
		})
	}
}

func TestGarbageCountsOnlyIfItIsDeleted(t *testing.T) {
	for name, isUsedMeanwhile := range map[string]bool{"idle": false, "used meanwhile": true} {
		runScene(t, name, func(t *testing.T, s scene) {
			p := s.cache.mustBeginPass()
			v := blobState{digest: s.blob, size: blobSize, held: true, lastUsed: s.cache.lastUse(s.blob)}
			want := peers.Stats{Dropped: 1, DroppedBytes: blobSize}
			if isUsedMeanwhile {
				s.cache.Touch(s.blob)
				want = peers.Stats{}
			}

			p.dropGarbageOrQueueRepairs(&v)

			if got := s.cache.readStats(); s.cache.Has(s.blob) != isUsedMeanwhile || got.Dropped != want.Dropped || got.DroppedBytes != want.DroppedBytes {
				t.Errorf("held: %t with %+v, want %t with %+v", s.cache.Has(s.blob), got, isUsedMeanwhile, want)
			}
		})
	}
}

// refetchingMirror is a Mirror whose upstreams have every blob, also those that were pushed.
type refetchingMirror struct{ *fakeMesh }

func (m refetchingMirror) Mirrored(ds []digest.Digest) (only, again []bool, err error) {
	only, _, err = m.fakeMesh.Mirrored(ds)
	return only, slices.Repeat([]bool{true}, len(ds)), err
}

func TestPushedBlobIsNoCachedCopy(t *testing.T) {
	runScene(t, "whatever an upstream has", func(t *testing.T, s scene) {
		for _, mirror := range []Mirror{refetchingMirror{s.fakeMesh}, nil} {
			s.cache.upstreams = mirror
			got, err := s.cache.classifyReferences([]digest.Digest{s.blob, nthDigest(2)}, []bool{true, false})
			if want := []refState{refReferenced, refNone}; !slices.Equal(got, want) || err != nil {
				t.Errorf("with the mirror %T: %v, %v; want %v", mirror, got, err, want)
			}
		}
	})
}

func TestRepeatedPushOfASavedBlobCountsForAWhile(t *testing.T) {
	runSavedScene(t, "and no other push", func(t *testing.T, s scene) {
		for _, step := range []struct {
			name   string
			change func()
			want   bool
		}{
			{"a push of another blob", func() { s.cache.NotePush(nthDigest(2)) }, false},
			{"a push of the saved one", func() { s.cache.NotePush(s.blob) }, true},
			{"one window", func() { time.Sleep(pushLinkWindow) }, true},
			{"another", func() { time.Sleep(pushLinkWindow) }, false},
		} {
			step.change()
			if got := s.cache.HasRepeatedPushes(); got != step.want {
				t.Errorf("after %s, a saved blob is protected: %t, want %t", step.name, got, step.want)
			}
		}
	})
}

func TestOversizedCopyIsEvictedInABatchOfItsOwn(t *testing.T) {
	runScene(t, "so that another in use is made up for", func(t *testing.T, s scene) {
		s.fillCache(4)
		s.cache.cacheSize = 2 * blobSize
		p := s.cache.mustBeginPass()
		var batch []blobState
		for i, size := range []int64{3 * blobSize, blobSize, blobSize, blobSize} {
			d := nthDigest(i + 1)
			batch = append(batch, blobState{digest: d, size: size, held: true, refState: refCached, lastUsed: s.cache.lastUse(d)})
			p.health.CacheBytes += size
		}
		s.cache.Touch(nthDigest(2))

		err := errors.Join(p.queueSurplus(batch), p.evictSurplus(t.Context()))
		if got := s.listEvicted(); !slices.Equal(got, []int{1, 3}) || !p.health.Synced || err != nil {
			t.Errorf("evicted %v, %v, synced: %t; want the oversized copy and the oldest idle one", got, err, p.health.Synced)
		}
		if got := s.cache.Health().Evicted; got != 2 {
			t.Errorf("before the repairs, %d evictions are reported; want 2", got)
		}
	})
}

func TestSavedOrphanNeedsNoOtherOwner(t *testing.T) {
	runSavedScene(t, "to count as evictable", func(t *testing.T, s scene) {
		p := s.first.mustBeginPass()
		v := blobState{digest: s.blob, held: true, refState: refOrphaned}
		p.placeBlob(&v)
		if !p.hasLiveConfirmers(t.Context(), &v) {
			t.Error("nobody can confirm the blob, want the bucket to")
		}
	})
}
