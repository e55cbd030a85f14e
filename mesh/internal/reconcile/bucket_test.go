package reconcile

import (
	"context"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// fakeBucket has at most one blob.
type fakeBucket struct {
	saved       digest.Digest
	zones       []string
	isDown      bool
	lacksObject bool   // only a confirmation shows it
	onConfirm   func() // may be nil
}

func (b *fakeBucket) Has(d digest.Digest) bool { return d == b.saved }

func (b *fakeBucket) IsReadable(_ context.Context, d digest.Digest) bool {
	return b.Has(d) && !b.isDown
}

func (b *fakeBucket) RelievedZones(d digest.Digest) []string {
	if !b.Has(d) {
		return nil
	}
	return b.zones
}

func (b *fakeBucket) ConfirmObjects(ctx context.Context, ds []digest.Digest) (isConfirmed []bool) {
	for _, d := range ds {
		isConfirmed = append(isConfirmed, b.IsReadable(ctx, d) && !b.lacksObject)
	}
	if b.onConfirm != nil {
		b.onConfirm()
	}
	return isConfirmed
}

// runSavedScene is runScene with the blob in a bucket that relieves zone a.
func runSavedScene(t *testing.T, name string, test func(*testing.T, scene)) {
	runScene(t, name, func(t *testing.T, s scene) {
		s.bucket = fakeBucket{saved: s.blob, zones: []string{"a"}}
		test(t, s)
	})
}

func moveToZoneB(n *ring.Node) { n.Zone = "b" }

// TestOnlyAConfirmedObjectReplacesACopy: the first owner has the only copy, and gives it up in each of three ways.
func TestOnlyAConfirmedObjectReplacesACopy(t *testing.T) {
	ways := map[string]func(scene) (isGivenUp bool){
		"over the limit": func(s scene) bool {
			s.first.cacheSize = 1
			s.first.mustRunPass()
			return !s.first.Has(s.blob)
		},
		"for room": func(s scene) bool {
			if _, _, err := s.first.EvictForRoom(s.t.Context(), EvictionGoal{Bytes: 1}); err != nil {
				s.t.Error(err)
			}
			return !s.first.Has(s.blob)
		},
		"drain": func(s scene) bool {
			s.first.update(markDraining)
			s.first.update(func(n *ring.Node) { n.Weight = 0 })
			s.cache.update(raiseWeight)
			return s.first.mustRunPass().OnlyHere == 0
		},
	}
	for name, change := range map[string]func(scene){
		"confirmed":                    func(scene) {},
		"no mark":                      func(s scene) { s.bucket.saved = "" },
		"no zone is relieved":          func(s scene) { s.bucket.zones = nil },
		"the bucket is down":           func(s scene) { s.bucket.isDown = true },
		"the object is gone":           func(s scene) { s.bucket.lacksObject = true },
		"the zone is no longer listed": func(s scene) { s.bucket.onConfirm = func() { s.bucket.zones = nil } },
		"it is being pushed again":     func(s scene) { s.first.NotePush(s.blob) },
		"it is pinned":                 func(s scene) { s.pinned[s.blob] = 3 },
		"another zone lacks its copy":  func(s scene) { s.second.update(moveToZoneB) },
	} {
		for way, giveUp := range ways {
			runSavedScene(t, name+", "+way, func(t *testing.T, s scene) {
				s.deleteCopies(s.second, s.cache)
				change(s)
				if isGivenUp := giveUp(s); isGivenUp != (name == "confirmed") {
					t.Errorf("given up: %t", isGivenUp)
				}
			})
		}
	}
}

func TestBucketLeavesTheCopiesOfOtherZones(t *testing.T) {
	runScene(t, "right after the first push", func(t *testing.T, s scene) {
		s.first.NotePush(s.blob)
		s.bucket = fakeBucket{saved: s.blob, zones: []string{"a"}}
		s.second.update(moveToZoneB)
		counted := int64(0)
		for _, n := range s.nodes {
			n.cacheSize = 1
			h := n.mustRunPass()
			counted += h.Blobs
			if n.Has(s.blob) != (n == s.second) || h.Short > 0 {
				t.Errorf("%s holds it: %t; %+v", n.id, n.Has(s.blob), h)
			}
		}
		if counted != 1 {
			t.Errorf("%d nodes count the blob", counted)
		}
	})
}

func TestCopiesThatTheBucketCannotConfirmAreNoRoom(t *testing.T) {
	for name, change := range map[string]func(scene){
		"no leader": func(s scene) { s.syncErr = errNoLeader },
		"an outage": func(s scene) { s.bucket.isDown = true },
	} {
		runSavedScene(t, name, func(t *testing.T, s scene) {
			change(s)
			_, evictable, err := s.first.EvictForRoom(t.Context(), EvictionGoal{Bytes: 2 * blobSize, IsAllOrNothing: true})
			if evictable > 0 || err != nil {
				t.Errorf("%d bytes are evictable, %v", evictable, err)
			}
		})
	}
}

func TestOnlyADrainWaitsForTheBucket(t *testing.T) {
	runSavedScene(t, "an outage", func(t *testing.T, s scene) {
		requests := 0
		s.bucket.isDown = true
		s.bucket.onConfirm = func() { requests++ }
		if h := s.cache.mustRunPass(); h.OnlyHere > 0 || requests > 0 {
			t.Errorf("%d requests; %+v", requests, h)
		}
		s.cache.update(markDraining)
		if h := s.cache.mustRunPass(); !h.Awaited.Bucket {
			t.Errorf("the drain waits for %+v", h.Awaited)
		}
	})
}

func TestRepairFromTheBucket(t *testing.T) {
	for name, change := range map[string]func(scene){
		"relieved":           func(scene) {},
		"no longer relieved": func(s scene) { s.bucket.zones = nil },
		"in another zone":    func(s scene) { s.second.update(moveToZoneB) },
		"pinned":             func(s scene) { s.pinned[s.blob] = 3 },
	} {
		runSavedScene(t, name, func(t *testing.T, s scene) {
			s.deleteCopies(s.nodes...)
			change(s)
			s.second.mustRunPass()
			s.first.mustRunPass()
			if s.second.Has(s.blob) == (name == "relieved") || s.lost[s.blob] {
				t.Errorf("fetched: %t, lost: %t", s.second.Has(s.blob), s.lost[s.blob])
			}
		})
	}
}

func TestBucketIsAskedOnlyIfItsAnswerDecides(t *testing.T) {
	for name, change := range map[string]func(scene){
		"no copy here":        func(s scene) { s.deleteCopies(s.cache) },
		"no zone is relieved": func(s scene) { s.bucket.zones = nil },
		"another zone is silent": func(s scene) {
			s.second.update(moveToZoneB)
			s.second.isSilent = true
		},
	} {
		runSavedScene(t, name, func(t *testing.T, s scene) {
			change(s)
			s.bucket.onConfirm = func() { t.Error("the bucket was asked") }
			s.cache.update(markDraining)
			s.cache.mustRunPass()
		})
	}
}

func TestCopyStaysWithoutOwnersAndBucket(t *testing.T) {
	runScene(t, "no node has weight", func(t *testing.T, s scene) {
		for _, n := range s.nodes {
			n.update(func(n *ring.Node) { n.Weight = 0 })
		}
		s.cache.cacheSize = 1
		if s.cache.mustRunPass().Evicted > 0 {
			t.Error("the copy was evicted")
		}
	})
}
