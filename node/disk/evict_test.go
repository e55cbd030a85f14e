package disk

import (
	"bytes"
	"context"
	"io"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// card is a simulated file system that holds a Store with a cache, and another program's files.
type card struct {
	*Store
	size, inodes int64
	other        atomic.Int64 // bytes of the other program
	otherFiles   atomic.Int64
	scale        int64       // each byte of the Store takes this many
	keepsSpace   atomic.Bool // removed files keep their space, as under a snapshot
	evictions    atomic.Int64

	mu     sync.Mutex
	cached []digest.Digest // oldest first
}

// newCard opens a Store with n cached blobs of 1 MiB on c.
func newCard(t *testing.T, c *card, cfg Config, n int) *card {
	t.Helper()
	cfg.Dir, c.scale = t.TempDir(), max(c.scale, 1)
	used := func() (bytes, count int64) {
		for _, name := range files(t, &Store{cfg: cfg}) {
			bytes, count = bytes+allocatedSize(cfg.Dir+"/"+name)*c.scale, count+1
		}
		return bytes + c.other.Load(), count + c.otherFiles.Load()
	}
	cfg.sys = osHooks{
		syncFile: func(*os.File) error { return nil },
		syncDir:  func(string) error { return nil },
		diskSpace: func(string) (uint64, uint64, error) {
			bytes, _ := used()
			return uint64(max(c.size-bytes, 0)), uint64(c.size), nil
		},
		diskInodes: func(string) (uint64, uint64) {
			_, count := used()
			return uint64(max(c.inodes-count, 0)), uint64(c.inodes)
		},
	}
	c.Store = newStore(t, cfg)
	for i := range n {
		b, d := content(mib - i)
		must(t, c.Put(t.Context(), d, -1, bytes.NewReader(b)))
		c.cached = append(c.cached, d)
	}
	c.startEvictions(t)
	return c
}

func (c *card) startEvictions(t *testing.T) {
	var running sync.WaitGroup
	run := c.AttachEvictor(c.evict)
	running.Go(func() { run(t.Context()) })
	t.Cleanup(running.Wait)
}

// evict is an Evictor that keeps no headroom.
func (c *card) evict(_ context.Context, goal EvictionGoal) (freed, evictable int64, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.evictions.Add(1)
	each := mib * c.scale
	evictable = int64(len(c.cached)) * each
	if goal.IsAllOrNothing && evictable < goal.Bytes {
		return 0, evictable, nil
	}
	for ; len(c.cached) > 0 && (freed < goal.Bytes || freed/each < goal.Files); c.cached = c.cached[1:] {
		if _, err := c.Remove(c.cached[0], time.Now().AddDate(100, 0, 0)); err != nil {
			return freed, 0, err
		}
		freed += each
		if c.keepsSpace.Load() {
			c.other.Add(each)
		}
	}
	return freed, 0, nil
}

func (c *card) wantCached(t *testing.T, want int) {
	t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.cached) != want {
		t.Errorf("%d blobs are cached, want %d", len(c.cached), want)
	}
}

// advance lets the fake clock of a synctest bubble run for d.
func advance(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func TestBriefUseOfSpaceEvictsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCard(t, &card{size: 20 * mib}, Config{Reserve: 10 * mib}, 4)
		resume := c.PauseEvictions(t.Context())
		c.other.Store(8 * mib)
		advance(3 * roomCheckInterval)
		c.other.Store(0)
		resume()
		advance(roomCheckInterval)
		c.wantCached(t, 4)
		c.other.Store(8 * mib)
		advance(roomCheckInterval)
		c.wantCached(t, 1)
	})
}

// Every kind of write evicts what it needs under every limit, and no more.
func TestWriteEvictsAndGoesOn(t *testing.T) {
	if testing.Short() {
		t.Skip("writes many files")
	}
	b, d := content(3 * mib)
	writes := map[string]func(t *testing.T, s *Store) error{
		"put": func(t *testing.T, s *Store) error { return s.Put(t.Context(), d, 3*mib, bytes.NewReader(b)) },
		"put of an unknown size": func(t *testing.T, s *Store) error {
			return s.Put(t.Context(), d, -1, bytes.NewReader(b))
		},
		"upload": func(t *testing.T, s *Store) error {
			_, err := s.Finish(t.Context(), start(t, s, digest.SHA256), 0, bytes.NewReader(b), d)
			return err
		},
		"download": func(t *testing.T, s *Store) error { return s.ObtainFrom(t.Context(), d, bodyOf(b)) },
	}
	const room = 4*mib + mib/2
	for limit, cfg := range map[string]Config{
		"reserve":  {Reserve: 20*mib - room},
		"floor":    {MinFree: 20*mib - room},
		"capacity": {Capacity: room},
	} {
		for name, write := range writes {
			t.Run(limit+"/"+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := newCard(t, &card{size: 20 * mib}, cfg, 4)
					must(t, write(t, c.Store))
					wantBlob(t, c.Store, d, b)
					c.wantCached(t, 1)
				})
			})
		}
	}
}

func TestHopelessWriteKeepsCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCard(t, &card{size: 100 * mib}, Config{Capacity: 6 * mib}, 4)
		_, d := content(10)
		for range 10 {
			wantErr(t, c.Put(t.Context(), d, 7*mib, zeros(7*mib)), oci.ErrDiskFull)
		}
		_, err := c.Scratch(t.Context(), zeros(3*mib), 3*mib)
		wantErr(t, err, oci.ErrDiskFull)
		c.wantCached(t, 4)
		if n := c.evictions.Load(); n != 1 {
			t.Errorf("the blobs were listed %d times", n)
		}
		if p := c.Pressure(); p.Refused != 7*mib {
			t.Errorf("pressure %+v", p)
		}
		advance(refusalTTL)
		if p := c.Pressure(); p != (Pressure{}) {
			t.Errorf("pressure %+v, long after the refusal", p)
		}
	})
}

// A large write evicts as its bytes arrive, and not at all if it can never fit.
func TestDeclaredLengthKeepsCache(t *testing.T) {
	if testing.Short() {
		t.Skip("writes many files")
	}
	synctest.Test(t, func(t *testing.T) {
		const cached = maxAdvanceRoom/mib + 4
		c := newCard(t, &card{size: 100 * mib}, Config{Capacity: cached*mib + 2*mib + mib/2}, cached)
		b, d := content(cached * mib)
		wantErr(t, c.Put(t.Context(), d, (cached+3)*mib, zeros(0)), oci.ErrDiskFull)
		c.wantCached(t, cached)
		wantErr(t, c.Put(t.Context(), d, cached*mib, zeros(0)), oci.ErrSizeInvalid)
		c.wantCached(t, 6)
		must(t, c.Put(t.Context(), d, cached*mib, bytes.NewReader(b)))
		c.wantCached(t, 2)
	})
}

// Another program fills a card of 2 GiB that has 800 MiB of cache, or less.
func TestGivesWayToOtherPrograms(t *testing.T) {
	if testing.Short() {
		t.Skip("writes many files")
	}
	for _, tt := range []struct {
		name         string
		cached, left int // blobs of 100 MiB
		isFull       bool
	}{
		{"the cache frees the reserve", 8, 3, false},
		{"the cache frees room for the metadata only", 3, 2, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCard(t, &card{size: 2048 * mib, scale: 100}, Config{Reserve: 512 * mib}, tt.cached)
				c.other.Store(int64(2048-50-100*tt.cached) * mib)
				advance(roomCheckInterval)
				c.wantCached(t, tt.left)
				advance(2 * futileRetryInterval)
				if err := c.Full(); (err != nil) != tt.isFull {
					t.Errorf("Full = %v", err)
				}
				c.wantCached(t, tt.left)
				if n := c.evictions.Load(); n > 6 {
					t.Errorf("the blobs were listed %d times", n)
				}
			})
		})
	}
}

func TestFloorRefusesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCard(t, &card{size: 20 * mib}, Config{Reserve: mib, MinFree: 10 * mib}, 3)
		c.other.Store(12 * mib)
		advance(roomCheckInterval)
		c.wantCached(t, 0)
		if p := c.Pressure(); p.BelowFloor != 2*mib {
			t.Errorf("pressure %+v", p)
		}
		b, d := content(mib)
		must(t, c.Put(t.Context(), d, -1, bytes.NewReader(b)))
		c.other.Store(0)
		if p := c.Pressure(); p != (Pressure{}) {
			t.Errorf("pressure %+v, with space above the floor", p)
		}
	})
}

func TestUnreleasedSpaceDoesNotEmptyCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCard(t, &card{size: 20 * mib}, Config{Reserve: 4 * mib}, 6)
		c.keepsSpace.Store(true)
		c.other.Store(10*mib + mib/2)
		advance(releaseDelay)
		c.wantCached(t, 5)
	})
}

func TestNoInodesIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &card{size: 100 * mib, inodes: 100}
		var records atomic.Int64 // files about evicted blobs
		newCard(t, c, Config{FreeInodes: func() { c.otherFiles.Add(-records.Swap(0)) }}, 3)
		c.otherFiles.Store(100 - minInodeReserve - 3)
		records.Store(1)
		first, firstDigest := content(11)
		must(t, c.ObtainFrom(t.Context(), firstDigest, bodyOf(first)))
		c.wantCached(t, 3)
		b, d := content(10)
		must(t, c.ObtainFrom(t.Context(), d, bodyOf(b)))
		c.wantCached(t, 0)
		c.otherFiles.Store(100)
		if err := c.Full(); err == nil || !strings.Contains(err.Error(), "inodes") {
			t.Errorf("Full = %v", err)
		}
		must(t, c.MakeShards(t.Context()))
		c.otherFiles.Store(0)
		must(t, c.Full())
	})
}

// Btrfs reports no inodes at all, and CephFS has reported that none is free.
func TestMeaninglessInodeCounts(t *testing.T) {
	for _, total := range []uint64{0, 1000} {
		s := newStore(t, Config{sys: osHooks{diskInodes: func(string) (uint64, uint64) { return 0, total }}})
		must(t, s.Full())
	}
}

func TestCapacityCountsAllFiles(t *testing.T) {
	cfg := Config{Dir: t.TempDir(), Capacity: 8 * mib, Reserve: 4 * mib}
	s := newStore(t, cfg)
	wantUsed := func(want uint64) {
		t.Helper()
		if free, total, err := s.Free(); err != nil || total != 8*mib || total-free != want {
			t.Fatalf("Free = %d, %d, %v; want %d used", free, total, err, want)
		}
	}
	b, d := content(2 * mib)
	for range 2 {
		must(t, s.Put(t.Context(), d, -1, bytes.NewReader(b)))
	}
	u := start(t, s, digest.SHA256)
	add(t, s, u, 0, b[:mib], mib)
	scratch, err := s.Scratch(t.Context(), io.LimitReader(zeroReader{}, mib), mib)
	must(t, err)
	s.Sweep(time.Now())
	wantUsed(4 * mib)
	must(t, scratch.Close())
	wantUsed(3 * mib)
	must(t, s.Close())

	s = newStore(t, cfg)
	wantUsed(3 * mib)
	if err := s.Put(t.Context(), d, 3*mib+1, zeros(3*mib+1)); err == nil || !strings.Contains(err.Error(), "--capacity") {
		t.Errorf("a write into the last quarter: %v", err)
	}
	_, err = s.Remove(d, time.Now().Add(time.Hour))
	must(t, err)
	wantUsed(mib)
}

// A part outlasts days without power and a wrong clock, but not the need for its space.
func TestPartStaysWhileThereIsRoom(t *testing.T) {
	const month = 30 * 24 * time.Hour
	synctest.Test(t, func(t *testing.T) {
		c := newCard(t, &card{size: 6 * mib}, Config{PartialTTL: month}, 1)
		b, d := content(4 * mib)
		interrupt := func(age time.Duration) {
			t.Helper()
			wantErr(t, c.ObtainFrom(t.Context(), d, &link{blob: b, left: 3 * mib}), oci.ErrUnavailable)
			must(t, os.Chtimes(c.fillsDir+c.listIdlePartials()[0].Name(), time.Time{}, time.Now().Add(-age)))
		}
		wantParts := func(want int) {
			t.Helper()
			if got := len(c.listIdlePartials()); got != want {
				t.Fatalf("%d parts, want %d", got, want)
			}
		}
		interrupt(12 * month)
		c.Sweep(time.Now().Add(time.Minute))
		wantParts(1)
		c.Sweep(time.Now().Add(25 * time.Hour))
		wantParts(0)

		interrupt(62 * time.Hour)
		c.Sweep(time.Now().Add(7 * 24 * time.Hour))
		small, smallDigest := content(2*mib + mib/2)
		must(t, c.Put(t.Context(), smallDigest, int64(len(small)), bytes.NewReader(small)))
		c.wantCached(t, 0)
		wantParts(1)
		large, largeDigest := content(3 * mib)
		must(t, c.Put(t.Context(), largeDigest, 3*mib, bytes.NewReader(large)))
		wantParts(0)
	})
}
