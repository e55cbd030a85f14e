package reconcile

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// fillCache replaces the blob of the scene by count mirrored ones. Blob i was last used count+1-i hours ago.
func (s scene) fillCache(count int) {
	s.deleteCopies(s.nodes...)
	for i := 1; i <= count; i++ {
		s.refs[nthDigest(i)] = refCached
		s.cache.disk[nthDigest(i)] = time.Now().Add(time.Duration(i-count-1) * time.Hour)
	}
}

func (s scene) listEvicted() (evicted []int) {
	for i := 1; i <= len(s.refs); i++ {
		if !s.cache.Has(nthDigest(i)) {
			evicted = append(evicted, i)
		}
	}
	return evicted
}

func TestPassEvictsTheCheapestCopiesAndNoMore(t *testing.T) {
	for name, row := range map[string]struct {
		limit  int64
		ranks  map[digest.Digest]EvictionRank
		isFull bool
		want   []int
	}{
		"no limit":                       {},
		"one byte too many":              {limit: 4*blobSize - 1, want: []int{1}},
		"two blobs too many":             {limit: 2 * blobSize, want: []int{1, 2}},
		"an untagged blob ages faster":   {limit: 3 * blobSize, ranks: map[digest.Digest]EvictionRank{nthDigest(2): RankUntagged}, want: []int{2}},
		"an irreplaceable blob is last":  {limit: blobSize, ranks: map[digest.Digest]EvictionRank{nthDigest(2): RankIrreplaceable}, want: []int{1, 3, 4}},
		"a full disk that asks for room": {isFull: true},
	} {
		runScene(t, name, func(t *testing.T, s scene) {
			s.fillCache(4)
			s.ranks = row.ranks
			s.cache.cacheSize = row.limit
			s.cache.isFull.Store(row.isFull)
			h := s.cache.mustRunPass()
			left := int64(4 - len(row.want))
			if !slices.Equal(s.listEvicted(), row.want) || h.CacheBlobs != left || h.CacheBytes != left*blobSize || s.cache.evictableBytes.Load() != h.CacheBytes {
				t.Errorf("evicted: %v; %d blobs and %d bytes count as cached", s.listEvicted(), h.CacheBlobs, h.CacheBytes)
			}
		})
	}
}

func TestEvictionOrder(t *testing.T) {
	order := []blobState{{isOversized: true, evictionAge: 1}, {isOversized: true}, {evictionAge: 3}, {evictionAge: 2}, {isIrreplaceable: true, evictionAge: 4}}
	for i, a := range order {
		for j, b := range order {
			if got := compareForEviction(a, b); cmp.Compare(got, 0) != cmp.Compare(i, j) {
				t.Errorf("copies %d and %d compare as %d", i, j, got)
			}
		}
	}
}

func TestPassSkipsCopiesThatMustStay(t *testing.T) {
	runScene(t, "only one of five can go", func(t *testing.T, s scene) {
		s.fillCache(5)
		s.cache.cacheSize = blobSize
		s.cache.NotePush(nthDigest(1))
		s.pinned[nthDigest(2)] = 1
		s.refs[nthDigest(3)] = refOrphaned
		s.refs[nthDigest(4)] = refOrphaned
		s.cache.mustRunPass()
		if !slices.Equal(s.listEvicted(), []int{5}) {
			t.Errorf("evicted: %v", s.listEvicted())
		}
	})
}

func TestOwnerKeepsItsCopyOfAPushedBlob(t *testing.T) {
	for _, state := range []refState{refReferenced, refWanted} {
		runScene(t, fmt.Sprint("state ", state), func(t *testing.T, s scene) {
			s.refs[s.blob] = state
			if _, _, err := s.first.EvictForRoom(t.Context(), EvictionGoal{Bytes: 1}); err != nil || !s.first.Has(s.blob) || s.first.evictableBytes.Load() > 0 {
				t.Errorf("held: %t; %d bytes are evictable, %v", s.first.Has(s.blob), s.first.evictableBytes.Load(), err)
			}
		})
	}
}

func TestOversizedBlobDoesNotEmptyTheCache(t *testing.T) {
	for name, want := range map[string][]int{"idle": {2}, "in use": nil} {
		runScene(t, name, func(t *testing.T, s scene) {
			s.fillCache(3)
			s.cache.cacheSize = 2 * blobSize
			p, err := s.cache.newPass(t.Context())
			var batch []blobState
			for i, size := range []int64{blobSize, 3 * blobSize, blobSize} {
				d := nthDigest(i + 1)
				batch = append(batch, blobState{digest: d, size: size, held: true, refState: refCached, lastUsed: s.cache.lastUse(d)})
				p.health.CacheBytes += size
			}
			if want == nil {
				s.cache.Touch(nthDigest(2))
			}
			if err := errors.Join(err, p.queueSurplus(batch), p.evictSurplus(t.Context())); err != nil || !slices.Equal(s.listEvicted(), want) {
				t.Errorf("evicted: %v, %v", s.listEvicted(), err)
			}
		})
	}
}

func TestEvictionForRoomStopsAtItsGoal(t *testing.T) {
	for name, row := range map[string]struct {
		cached                   int
		goal                     EvictionGoal
		isFresh, isIrreplaceable bool
		want                     int
	}{
		"bytes":                         {cached: 4, goal: EvictionGoal{Bytes: 2 * blobSize}, want: 2},
		"files":                         {cached: 4, goal: EvictionGoal{Files: 3}, want: 3},
		"all that there is":             {cached: 4, goal: EvictionGoal{Bytes: 999}, want: 4},
		"all or nothing, within reach":  {cached: 4, goal: EvictionGoal{Bytes: 4 * blobSize, IsAllOrNothing: true}, want: 4},
		"all or nothing, out of reach":  {cached: 4, goal: EvictionGoal{Bytes: 4*blobSize + 1, IsAllOrNothing: true}},
		"headroom":                      {cached: 30, goal: EvictionGoal{Bytes: blobSize, Headroom: blobSize}, want: 2},
		"at most a tenth for headroom":  {cached: 10, goal: EvictionGoal{Headroom: 999}, want: 1},
		"no large blob for headroom":    {cached: 9, goal: EvictionGoal{Headroom: 999}},
		"no irreplaceable one either":   {cached: 10, goal: EvictionGoal{Headroom: 999}, isIrreplaceable: true},
		"room that only saves work":     {cached: 4, goal: EvictionGoal{Bytes: 1, Headroom: -1}, want: 1},
		"costs no irreplaceable blob":   {cached: 4, goal: EvictionGoal{Bytes: 1, Headroom: -1}, isIrreplaceable: true},
		"a client is about to read":     {cached: 1, goal: EvictionGoal{Bytes: 1}, isFresh: true},
		"but a write needs the bytes":   {cached: 1, goal: EvictionGoal{Bytes: 1, IsAllOrNothing: true}, isFresh: true, want: 1},
		"but the disk is out of inodes": {cached: 1, goal: EvictionGoal{Files: 1}, isFresh: true, want: 1},
	} {
		runScene(t, name, func(t *testing.T, s scene) {
			s.fillCache(row.cached)
			s.ranks = map[digest.Digest]EvictionRank{}
			for d := range s.refs {
				if row.isFresh {
					s.cache.Touch(d)
				}
				if row.isIrreplaceable {
					s.ranks[d] = RankIrreplaceable
				}
			}
			freed, _, err := s.cache.EvictForRoom(t.Context(), row.goal)
			if len(s.listEvicted()) != row.want || freed != int64(row.want)*blobSize || err != nil {
				t.Errorf("evicted: %v, with %d bytes, %v", s.listEvicted(), freed, err)
			}
		})
	}
}

// A write needs the room of two blobs. If one of them must stay, the other is not evicted in vain.
func TestOnlyDispensableCopiesCountAsRoom(t *testing.T) {
	for name, change := range map[string]func(scene){
		"an owner is down":          func(s scene) { s.first.update(markDown) },
		"nothing references it yet": func(s scene) { s.refs[s.blob] = refNone },
		"it is pinned":              func(s scene) { s.pinned[s.blob] = 3 },
		"its upstream and the other owners are gone": func(s scene) {
			s.refs[s.blob] = refOrphaned
			s.pinned[s.blob] = 3
			s.first.update(markDown)
			s.second.update(markDown)
		},
	} {
		runScene(t, name, func(t *testing.T, s scene) {
			s.addBlob(nthDigest(2), refCached, s.cache)
			change(s)
			_, evictable, err := s.cache.EvictForRoom(t.Context(), EvictionGoal{Bytes: 2 * blobSize, IsAllOrNothing: true})
			if len(s.listEvicted()) > 0 || evictable != blobSize || s.cache.evictableBytes.Load() != blobSize {
				t.Errorf("evicted: %v; %d bytes are evictable, %v", s.listEvicted(), evictable, err)
			}
		})
	}
}

func TestEvictionEndsWhenItsFactsAreInDoubt(t *testing.T) {
	for want, change := range map[error]func(scene){
		nil:                  func(s scene) { s.syncErr = errNoLeader },
		errMembershipChanged: func(s scene) { s.first.onRequest = func() { s.second.update(raiseWeight) } },
		errReplaying: func(s scene) {
			s.syncErr = errNoLeader
			s.cache.started = time.Now()
		},
		io.ErrUnexpectedEOF: func(s scene) {
			s.refs[s.blob] = refCached
			s.readErr = io.ErrUnexpectedEOF
		},
	} {
		runScene(t, fmt.Sprint(want), func(t *testing.T, s scene) {
			s.replicas = 1 // the only confirmation then precedes a change of the membership
			change(s)
			if _, _, err := s.cache.EvictForRoom(t.Context(), EvictionGoal{Bytes: 1}); !errors.Is(err, want) || s.cache.Has(s.blob) != (want != nil) {
				t.Errorf("held: %t, %v", s.cache.Has(s.blob), err)
			}
		})
	}
}

// A node that may evict its own copy must not let another node rely on it.
func TestCacheConfirmsOnlyPinnedCopies(t *testing.T) {
	for copies, want := range map[int]bool{0: false, 1: false, 3: true} {
		runScene(t, fmt.Sprint(copies, " pinned"), func(t *testing.T, s scene) {
			s.pinned[s.blob] = copies
			states, err := s.first.FetchCopyStates(t.Context(), s.cache.id, []digest.Digest{s.blob}, s.Ring().Fingerprint())
			if err != nil || (states[0] == ring.CopyHeld) != want {
				t.Errorf("confirmed: %t, %v", !want, err)
			}
		})
	}
}

func TestPushProtectsItsBlobForAWhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var pushes recentPushes
		pushes.add("early")
		time.Sleep(pushLinkWindow - time.Second)
		pushes.add("late")
		pushes.add("another")
		time.Sleep(pushLinkWindow)
		if !pushes.has("late") || pushes.has("other") {
			t.Error("the protection is too short, or covers another blob")
		}
		for i := range maxRecentPushes + 1 {
			pushes.add(digest.Digest(strconv.Itoa(i)))
		}
		if !pushes.has(digest.Digest(strconv.Itoa(maxRecentPushes))) || len(pushes.current) > maxRecentPushes {
			t.Error("a push beyond the limit is not protected, or takes memory")
		}
		time.Sleep(2 * pushLinkWindow)
		if pushes.has("late") {
			t.Error("the protection does not end")
		}
	})
}
