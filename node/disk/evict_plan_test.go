package disk

import (
	"bytes"
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"
)

const (
	block = blockSize
	// fakeDiskSize is the size of a fakeDisk, and fakeHeadroom its headroom.
	fakeDiskSize = 4000 * mib
	fakeHeadroom = 200 * mib
)

// fakeDisk is a Store on a file system whose free space a test sets. Its cache is only a number, and it records each goal of
// an eviction. Removing a partial download or an upload frees its bytes.
type fakeDisk struct {
	*Store
	t    *testing.T
	loop *evictionLoop // runs only after startLoop

	free, inodes atomic.Int64 // free is what an empty Store would leave
	isBroken     atomic.Bool

	cache      int64
	keepsSpace bool
	evictErr   error
	onEvict    func()
	goals      []EvictionGoal
}

// runFakeDisk runs a subtest in a synctest bubble, with an empty disk.
func runFakeDisk(t *testing.T, name string, cfg Config, test func(*testing.T, *fakeDisk)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			d := &fakeDisk{t: t, onEvict: func() {}}
			d.free.Store(fakeDiskSize)
			d.inodes.Store(100)
			cfg.Dir = t.TempDir()
			cfg.sys.syncFile = func(*os.File) error { return nil }
			cfg.sys.syncDir = func(string) error { return nil }
			cfg.sys.diskSpace = func(dir string) (free, total uint64, err error) {
				if d.isBroken.Load() {
					return 0, 0, fs.ErrInvalid
				}
				return uint64(d.free.Load() - sumTransferFiles(dir)), fakeDiskSize, nil
			}
			cfg.sys.diskInodes = func(string) (free, total uint64) { return uint64(d.inodes.Load() + minInodeReserve), 200 }
			d.Store = newStore(t, cfg)
			d.loop = &evictionLoop{store: d.Store, evictor: d.evict}
			test(t, d)
		})
	})
}

// sumTransferFiles returns the bytes of the partial downloads and the uploads in the Store at dir.
func sumTransferFiles(dir string) (sum int64) {
	parts, _ := filepath.Glob(dir + "/fills/" + partialPrefix + "*")
	uploads, _ := filepath.Glob(dir + "/uploads/*")
	uploads = slices.DeleteFunc(uploads, func(path string) bool { return strings.HasSuffix(path, stateFileSuffix) })
	for _, path := range append(parts, uploads...) {
		sum += allocatedSize(path)
	}
	return sum
}

func (d *fakeDisk) setFree(n int64) { d.free.Store(n + sumTransferFiles(d.cfg.Dir)) }

func (d *fakeDisk) startLoop() {
	var running sync.WaitGroup
	run := d.AttachEvictor(d.evict)
	running.Go(func() { run(d.t.Context()) })
	d.t.Cleanup(running.Wait)
}

func (d *fakeDisk) evict(_ context.Context, goal EvictionGoal) (freed, evictable int64, err error) {
	d.goals = append(d.goals, goal)
	d.onEvict()
	if d.evictErr != nil {
		return 0, 0, d.evictErr
	}
	if goal.IsAllOrNothing && d.cache < goal.Bytes {
		return 0, d.cache, nil
	}

	freed = min(max(goal.Bytes, goal.Files), d.cache)
	d.cache -= freed
	if !d.keepsSpace {
		d.free.Add(freed)
		d.inodes.Add(min(goal.Files, freed))
	}
	return freed, 0, nil
}

func (d *fakeDisk) wantGoals(want ...EvictionGoal) {
	d.t.Helper()
	if !slices.Equal(d.goals, want) {
		d.t.Errorf("the evictions had the goals %+v, want %+v", d.goals, want)
	}
	d.goals = nil
}

// addPartialFile writes a partial file of the blob with the given name, whose own name ends in suffix.
func (d *fakeDisk) addPartialFile(name, suffix string, size int, age time.Duration) string {
	path := d.fillsDir + partialPrefixOf(digest.FromString(name)) + suffix
	must(d.t, os.WriteFile(path, bytes.Repeat([]byte{1}, size), 0o600))
	must(d.t, os.Chtimes(path, time.Time{}, time.Now().Add(-age)))
	return path
}

func (d *fakeDisk) addPart(name string, size int, age time.Duration) digest.Digest {
	d.addPartialFile(name, "1000000-x", size, age)
	return digest.FromString(name)
}

// addUpload adds a session in the repository name, whose last request has succeeded pause ago.
func (d *fakeDisk) addUpload(name string, size int, pause time.Duration) *upload {
	up := &upload{id: randomID(), repo: name, algorithm: digest.SHA256, acknowledged: int64(size), lastUsed: time.Now().Add(-pause)}
	up.size.Store(int64(size))
	must(d.t, os.WriteFile(d.uploadPath(up), bytes.Repeat([]byte{1}, size), 0o600))
	must(d.t, d.uploads.add(up, 1000))
	return up
}

// addFill makes it look as if the blob with the given name were being downloaded.
func (d *fakeDisk) addFill(name string, size int64) *fill {
	f := &fill{digest: digest.FromString(name), size: size, cancel: func() {}}
	d.fills.byDigest[f.digest] = f
	d.t.Cleanup(func() { delete(d.fills.byDigest, f.digest) })
	return f
}

// wantLeft checks which of the names in all still have a partial file or an upload.
func (d *fakeDisk) wantLeft(all, want string) {
	d.t.Helper()
	var left []string
	for name := range strings.FieldsSeq(all) {
		files, _ := filepath.Glob(d.fillsDir + partialPrefixOf(digest.FromString(name)) + "*")
		for _, up := range d.uploads.byID {
			if up.repo == name {
				files = append(files, up.id)
			}
		}
		if len(files) > 0 {
			left = append(left, name)
		}
	}
	if got := strings.Join(left, " "); got != want {
		d.t.Errorf("of %q, %q are left; want %q", all, got, want)
	}
}

func allOrNothing(bytes int64) EvictionGoal {
	return EvictionGoal{Bytes: bytes, Headroom: fakeHeadroom, IsAllOrNothing: true}
}

func asFarAsPossible(bytes int64) EvictionGoal {
	return EvictionGoal{Bytes: bytes, Headroom: fakeHeadroom}
}

func TestFilesGiveWayInOrderAndOnlyForAWriteThatThenFits(t *testing.T) {
	// One block is free, one is abandoned, and one is cached. Each of the others has one too.
	const all = "abandoned old stale recent older idle active"
	for _, row := range []struct {
		name      string
		bytes     int64
		wantLeft  string
		wantCache int64
	}{
		{"a write that fits", block, all, block},
		{"the abandoned upload suffices", 2 * block, "old stale recent older idle active", block},
		{"a byte of the cache", 2*block + 1, "old stale recent older idle active", block - 1},
		{"all of the cache", 3 * block, "old stale recent older idle active", 0},
		{"the oldest part", 4 * block, "stale recent older idle active", 0},
		{"both parts", 5 * block, "recent older idle active", 0},
		{"a byte of an upload", 5*block + 1, "recent idle active", block - 1},
		{"the oldest upload", 6 * block, "recent idle active", 0},
		{"both uploads", 7 * block, "recent active", 0},
		{"a write that cannot fit", 7*block + 1, "old stale recent older idle active", block},
	} {
		runFakeDisk(t, row.name, Config{}, func(t *testing.T, d *fakeDisk) {
			d.addUpload("abandoned", block, abandonedUploadDelay)
			d.addPart("old", block, time.Hour)
			d.addPart("stale", block, partialRetryWindow)
			d.addPart("recent", block, partialRetryWindow-time.Second)
			d.addUpload("older", block, abandonedUploadDelay-time.Second)
			d.addUpload("idle", block, idleUploadDelay)
			d.addUpload("active", block, idleUploadDelay-time.Second)
			d.cache = block
			d.setFree(block)

			wantFit := row.bytes <= 7*block
			if got := d.loop.wouldFitAfterEviction(t.Context(), row.bytes); got != wantFit {
				t.Errorf("%d bytes would fit: %t, want %t", row.bytes, got, wantFit)
			}
			d.wantLeft(all, all)
			clear(d.loop.futile[:])
			d.loop.makeRoom(t.Context(), roomRequest{bytes: row.bytes})

			d.wantLeft(all, row.wantLeft)
			if d.cache != row.wantCache || d.Fits(row.bytes) != wantFit {
				t.Errorf("%d bytes are cached, and the write fits: %t; want %d and %t", d.cache, d.Fits(row.bytes), row.wantCache, wantFit)
			}
		})
	}
}

func TestEachRequestForRoomHasItsGoal(t *testing.T) {
	measure := EvictionGoal{Bytes: unlimited, IsAllOrNothing: true}
	for _, row := range []struct {
		name       string
		floor      int64
		req        roomRequest
		want       []EvictionGoal
		wantCanFit bool
	}{
		{name: "down to the floor", floor: 70, req: roomRequest{bytes: 30}},
		{name: "a byte below the floor", floor: 70, req: roomRequest{bytes: 31}, want: []EvictionGoal{asFarAsPossible(1)}},
		{name: "a missing byte, and the floor", floor: 70, req: roomRequest{bytes: 101}, want: []EvictionGoal{allOrNothing(1), asFarAsPossible(70)}},
		{name: "a hopeless write, and the floor", floor: 70, req: roomRequest{bytes: 601}, want: []EvictionGoal{allOrNothing(501)}},
		{name: "a whole file", req: roomRequest{bytes: 101, total: 101}, want: []EvictionGoal{allOrNothing(1)}},
		{name: "the start of a file that fits", req: roomRequest{bytes: 10, total: 100}, wantCanFit: true},
		{name: "of one that can fit", req: roomRequest{bytes: 110, total: 600}, want: []EvictionGoal{measure, allOrNothing(10)}, wantCanFit: true},
		{name: "of one that cannot", req: roomRequest{bytes: 110, total: 601}, want: []EvictionGoal{measure}},
		{name: "saved work that fits", req: roomRequest{bytes: 100, isOptional: true}},
		{name: "saved work", req: roomRequest{bytes: 601, isOptional: true}, want: []EvictionGoal{{Bytes: 501 + fakeHeadroom/2, Headroom: onlyReplaceable}}},
		{name: "a quota", req: roomRequest{bytes: 601, wasRefused: true}, want: []EvictionGoal{{Bytes: 601, Headroom: maxHeadroom}}},
		{name: "the size of the cache", req: roomRequest{bytes: 101, cacheBytes: new(atomic.Int64)}, want: []EvictionGoal{measure}},
	} {
		runFakeDisk(t, row.name, Config{MinFree: row.floor}, func(t *testing.T, d *fakeDisk) {
			d.cache = 500
			d.setFree(100)
			row.req.canFit = new(atomic.Bool)

			d.loop.makeRoom(t.Context(), row.req)

			d.wantGoals(row.want...)
			if got := row.req.canFit.Load(); got != row.wantCanFit {
				t.Errorf("the whole file can fit: %t, want %t", got, row.wantCanFit)
			}
		})
	}
	runFakeDisk(t, "a quota costs unwanted files too", Config{}, func(t *testing.T, d *fakeDisk) {
		d.addUpload("abandoned", 1, abandonedUploadDelay)
		d.loop.makeRoom(t.Context(), roomRequest{bytes: 1, wasRefused: true})
		d.wantLeft("abandoned", "")
	})
	runFakeDisk(t, "other writes take the room", Config{}, func(t *testing.T, d *fakeDisk) {
		d.addUpload("abandoned", block, abandonedUploadDelay)
		d.cache = 500
		d.keepsSpace = true
		d.setFree(100)
		d.loop.makeRoom(t.Context(), roomRequest{bytes: block + 101})
		d.wantGoals(slices.Repeat([]EvictionGoal{allOrNothing(1)}, maxEvictionRounds)...)
	})
	runFakeDisk(t, "one inode is enough", Config{}, func(t *testing.T, d *fakeDisk) {
		d.inodes.Store(1)
		d.setFree(100)
		d.loop.makeRoom(t.Context(), roomRequest{bytes: 101})
		d.wantGoals(allOrNothing(1))
	})
	runFakeDisk(t, "a disk that cannot be measured", Config{}, func(t *testing.T, d *fakeDisk) {
		d.addUpload("idle", block, idleUploadDelay)
		d.cache = 500
		d.isBroken.Store(true)
		d.loop.makeRoom(t.Context(), roomRequest{bytes: 1})
		d.loop.makeRoom(t.Context(), roomRequest{bytes: 1, total: 2})
		d.loop.maintainFreeSpace(t.Context())
		d.wantGoals()
		d.wantLeft("idle", "idle")
	})
}

func TestFutileEvictionIsRememberedUntilSomethingChanges(t *testing.T) {
	runFakeDisk(t, "for each reason", Config{}, func(t *testing.T, d *fakeDisk) {
		d.cache = 10
		d.setFree(0)
		write := func(n int64) { d.stats.update(func(s *Stats) { s.BytesWritten += n }) }
		want := func(what string, reason evictionReason, bytes int64, wantAsked bool) {
			t.Helper()
			d.goals = nil
			d.loop.callEvictor(t.Context(), reason, allOrNothing(bytes))
			if isAsked := len(d.goals) > 0; isAsked != wantAsked {
				t.Errorf("%s: the blobs are listed: %t, want %t", what, isAsked, wantAsked)
			}
		}

		write(1000)
		want("at first", forWrite, 12, true)
		want("again", forWrite, 12, false)
		time.Sleep(roomCheckInterval)
		want("a moment later", forWrite, 12, true)
		want("for another reason", forReserve, 12, true)
		write(1)
		want("after a small write", forWrite, 12, false)
		if !d.loop.wouldFitAfterEviction(t.Context(), 11) || d.loop.wouldFitAfterEviction(t.Context(), 12) {
			t.Error("want the written byte, and no more, to count as cached")
		}
		write(1)
		want("after a write that may suffice", forWrite, 12, true)
		d.RetryEvictions()
		want("after blobs have become evictable", forWrite, 12, true)
		want("and again", forWrite, 12, false)
		want("for a goal within reach", forWrite, 1, true)
		want("after a success", forWrite, 12, true)

		d.RetryEvictions()
		d.setFree(0)
		d.evictErr = fs.ErrInvalid
		want("with an error", forWrite, 12, true)
		want("after an error", forWrite, 12, true)
		if d.loop.wouldFitAfterEviction(t.Context(), 1) {
			t.Error("a byte would fit although the cache is unknown, want a refusal")
		}

		d.evictErr = nil
		d.onEvict = func() { time.Sleep(time.Second) }
		want("a slow one", forWrite, 12, true)
		time.Sleep(9 * time.Second)
		want("within ten times its duration", forWrite, 12, false)
	})
}

func TestFutileEvictionsForOtherPurposesHinderNone(t *testing.T) {
	const floor = 1000 * mib
	check := func(d *fakeDisk) { d.loop.maintainFreeSpace(d.t.Context()) }
	request := func(req roomRequest) func(*fakeDisk) {
		return func(d *fakeDisk) { d.loop.makeRoom(d.t.Context(), req) }
	}
	for _, row := range []struct {
		name   string
		cfg    Config
		free   int64
		evict  func(*fakeDisk)
		reason evictionReason
	}{
		{name: "a quota", free: floor, evict: request(roomRequest{bytes: 1, wasRefused: true}), reason: forWrite},
		{name: "a write below the floor", cfg: Config{MinFree: floor}, free: floor - mib, evict: request(roomRequest{bytes: 1}), reason: forLimits},
		{name: "the floor", cfg: Config{MinFree: floor}, free: floor - mib, evict: check, reason: forLimits},
		{name: "the metadata", cfg: Config{Reserve: floor}, free: mib, evict: check, reason: forMetadata},
	} {
		runFakeDisk(t, row.name, row.cfg, func(t *testing.T, d *fakeDisk) {
			d.addUpload("abandoned", block, abandonedUploadDelay)
			d.setFree(row.free)
			for reason := range evictionReasons {
				if reason != row.reason {
					d.loop.futile[reason] = futileEviction{at: time.Now(), took: time.Second}
				}
			}

			row.evict(d)
			if len(d.goals) == 0 {
				t.Error("the blobs are not listed, want an eviction")
			}
		})
	}
}

func TestPeriodicCheckEvictsForEachLimitThatIsPassed(t *testing.T) {
	const reserve, floor = 512 * mib, 1000 * mib
	withReserve, withFloor := Config{Reserve: reserve}, Config{MinFree: floor}
	saveDerived := func(d *fakeDisk) {
		_, err := d.SaveDerived(d.t.Context(), [32]byte{1}, bytes.NewReader([]byte{1}), 1)
		must(d.t, err)
	}
	for _, row := range []struct {
		name           string
		cfg            Config
		free           int64
		change         func(*fakeDisk)
		want           []EvictionGoal
		wantBelowFloor bool
	}{
		{name: "half of the headroom", cfg: withReserve, free: reserve + fakeHeadroom/2},
		{name: "a byte less", cfg: withReserve, free: reserve + fakeHeadroom/2 - 1, want: []EvictionGoal{asFarAsPossible(1 - fakeHeadroom/2)}},
		{name: "one buffer", cfg: withReserve, free: reserve + smallBufferSize, want: []EvictionGoal{asFarAsPossible(-smallBufferSize)}},
		{name: "no buffer", cfg: withReserve, free: reserve + smallBufferSize - 1, want: []EvictionGoal{allOrNothing(1), asFarAsPossible(1 - smallBufferSize)}},
		{name: "room for the metadata", cfg: withReserve, free: minMetadataRoom, want: []EvictionGoal{allOrNothing(reserve + smallBufferSize - minMetadataRoom)}},
		{
			name: "a byte less than that", cfg: withReserve, free: minMetadataRoom - 1,
			want: []EvictionGoal{allOrNothing(reserve + smallBufferSize - minMetadataRoom + 1), allOrNothing(1)},
		},
		{name: "a small reserve", cfg: Config{Reserve: minMetadataRoom}, free: minMetadataRoom - 1, want: []EvictionGoal{allOrNothing(smallBufferSize + 1)}},
		{name: "at the floor", cfg: withFloor, free: floor, want: []EvictionGoal{asFarAsPossible(0)}},
		{name: "below the floor", cfg: withFloor, free: floor - 1, want: []EvictionGoal{asFarAsPossible(1)}, wantBelowFloor: true},
		{
			name: "below it only by derived files", cfg: withFloor, free: floor - 1, change: saveDerived,
			want: []EvictionGoal{{Bytes: 1 + fakeHeadroom/2, Headroom: onlyReplaceable}},
		},
		{name: "one inode", free: floor, change: func(d *fakeDisk) { d.inodes.Store(1) }},
		{name: "one inode at the floor", cfg: withFloor, free: floor, change: func(d *fakeDisk) { d.inodes.Store(1) }, want: []EvictionGoal{asFarAsPossible(0)}},
		{name: "no inode", free: fakeHeadroom / 2, change: func(d *fakeDisk) { d.inodes.Store(0) }, want: []EvictionGoal{{Files: 1 + extraInodes, Headroom: fakeHeadroom}}},
		{name: "a pause", cfg: withFloor, free: floor - 1, change: func(d *fakeDisk) { d.loop.pausedUntil = time.Now().Add(1) }, wantBelowFloor: true},
		{name: "a Store that is closed", cfg: withFloor, free: floor - 1, change: func(d *fakeDisk) { must(d.t, d.Close()) }},
	} {
		runFakeDisk(t, row.name, row.cfg, func(t *testing.T, d *fakeDisk) {
			if row.change != nil {
				row.change(d)
			}
			d.setFree(row.free)
			d.evictions.isBelowFloor.Store(!row.wantBelowFloor)

			d.loop.maintainFreeSpace(t.Context())

			d.wantGoals(row.want...)
			if got := d.evictions.isBelowFloor.Load(); got != row.wantBelowFloor {
				t.Errorf("below the floor: %t, want %t", got, row.wantBelowFloor)
			}
		})
	}
}

func TestPressureReportsANewShortageOnlyAfterAnEviction(t *testing.T) {
	const floor = 1000 * mib
	runFakeDisk(t, "below the floor twice", Config{MinFree: floor}, func(t *testing.T, d *fakeDisk) {
		check := func(step string, want int64) {
			t.Helper()
			if got := d.Pressure().BelowFloor; got != want {
				t.Errorf("%s: %d bytes below the floor, want %d", step, got, want)
			}
		}

		d.setFree(floor - 1)
		d.loop.maintainFreeSpace(t.Context())
		check("after a futile eviction", 1)

		d.setFree(floor)
		check("at the floor", 0)

		d.setFree(floor - 2)
		check("below it again", 0)

		d.loop.maintainFreeSpace(t.Context())
		check("after the next periodic check", 2)
	})
}

func TestEvictionWaitsForSpaceThatIsNotReleased(t *testing.T) {
	const tolerance, free = 256 << 10, 10 * mib
	for _, row := range []struct {
		name         string
		freed, moved int64
		isNeeded     bool
		want         bool
	}{
		{"too little to tell", 2 * tolerance, 0, true, true},
		{"nothing has moved", 2*tolerance + 1, 0, true, false},
		{"other writes have freed some", mib, tolerance, true, false},
		{"other writes have taken some", mib, -tolerance, true, false},
		{"the space is free", mib, tolerance + 1, true, true},
		{"a writer has taken it", mib, -tolerance - 1, true, true},
		{"no more is needed", mib, 0, false, true},
	} {
		runFakeDisk(t, row.name, Config{}, func(t *testing.T, d *fakeDisk) {
			d.setFree(free + row.moved)
			began := time.Now()
			got := d.loop.awaitSpaceReleased(t.Context(), room{free: free}, row.freed, func(r room) (EvictionGoal, bool) {
				return EvictionGoal{}, row.isNeeded || r.free != free
			})
			if waited := time.Since(began); got != row.want || (waited > roomCheckInterval) == row.want || waited > 2*roomCheckInterval {
				t.Errorf("released: %t after %v, want %t, and a second's wait only if nothing is released", got, waited, row.want)
			}
		})
	}
}

func TestDerivedFilesFollowOnlyNewerVictimsAboveTheFloor(t *testing.T) {
	const floor = 1000 * mib
	for _, row := range []struct {
		name        string
		ages        []time.Duration // of the victims; the derived file is an hour old
		cache, free int64
		wantKept    bool
	}{
		{"newer victims", []time.Duration{time.Minute}, 1, floor, false},
		{"an older victim comes first", []time.Duration{2 * time.Hour, time.Minute}, 1, floor, true},
		{"an older victim comes last", []time.Duration{time.Minute, 2 * time.Hour}, 1, floor, true},
		{"no victim is known", nil, 1, floor, true},
		{"nothing was evicted", []time.Duration{time.Minute}, 0, floor, true},
		{"below the floor", []time.Duration{time.Minute}, 1, floor - 1, true},
	} {
		runFakeDisk(t, row.name, Config{MinFree: floor}, func(t *testing.T, d *fakeDisk) {
			_, err := d.SaveDerived(t.Context(), [32]byte{1}, bytes.NewReader([]byte{1}), 1)
			must(t, err)
			time.Sleep(time.Hour)
			d.evictions.noteVictim(time.Now()) // of an earlier removal
			d.cache = row.cache
			d.keepsSpace = true
			d.setFree(row.free - d.budget.derived.bytes)
			d.onEvict = func() {
				for _, age := range row.ages {
					d.evictions.noteVictim(time.Now().Add(-age))
				}
			}

			freed := d.loop.evictByLastUse(t.Context(), forWrite, asFarAsPossible(1))

			if isKept := d.budget.derived.files > 0; isKept != row.wantKept || freed != row.cache {
				t.Errorf("freed %d bytes, and kept the derived file: %t; want %d and %t", freed, isKept, row.cache, row.wantKept)
			}
		})
	}
}

func TestScratchFilesDisplaceOnlyTheirShare(t *testing.T) {
	const share = fakeDiskSize / scratchShareDivisor
	for _, row := range []struct {
		name                           string
		free, cache, used, download, n int64
		wantFits                       bool
		wantMissing                    int64 // what an eviction for the write must free
	}{
		{name: "free space beyond the share", free: share + 1, n: share + 1, wantFits: true},
		{name: "the whole share", free: 1, cache: share, n: share, wantFits: true, wantMissing: share - 1},
		{name: "more than the share", free: 1, cache: share, n: share + 1},
		{name: "more than its rest", free: 1, cache: share, used: 1, n: share},
		{name: "all that can give way", free: 1, cache: 10, n: block + 11, wantFits: true, wantMissing: block + 10},
		{name: "a byte more", free: 1, cache: 10, n: block + 12, wantMissing: block + 11},
		{name: "beside a download", free: 10, download: 5, n: 5, wantFits: true},
		{name: "in the way of a download", free: 10, download: 6, n: 5, wantFits: true, wantMissing: 1},
	} {
		runFakeDisk(t, row.name, Config{}, func(t *testing.T, d *fakeDisk) {
			d.addPart("stale", block, time.Hour)
			d.addFill("running", row.download)
			d.cache = row.cache
			d.budget.usage.scratch = row.used
			d.setFree(row.free)
			d.startLoop()

			if got := d.FitsScratch(t.Context(), row.n); got != row.wantFits || d.cache != row.cache {
				t.Errorf("%d bytes fit: %t, with %d cached; want %t and no eviction", row.n, got, d.cache, row.wantFits)
			}
			d.goals = nil
			d.makeRoomForScratch(t.Context(), row.n)
			if row.wantMissing == 0 {
				d.wantGoals()
			} else {
				d.wantGoals(EvictionGoal{Bytes: row.wantMissing + fakeHeadroom/2, Headroom: onlyReplaceable})
			}
			d.wantLeft("stale", "stale")

			d.isBroken.Store(true)
			if !d.FitsScratch(t.Context(), row.n) {
				t.Error("a disk that cannot be measured refuses the file, want the write to report the fault")
			}
		})
	}
}

func TestLeftoversGiveUpTheirInodesBeforeAnyBlob(t *testing.T) {
	var onReclaim func()
	runFakeDisk(t, "once for each eviction", Config{FreeInodes: func() { onReclaim() }}, func(t *testing.T, d *fakeDisk) {
		forInodes := EvictionGoal{Bytes: 1 - fakeDiskSize, Files: 1 + extraInodes, Headroom: fakeHeadroom, IsAllOrNothing: true}
		for _, step := range []struct {
			inodes, leftovers, cache int64
			wantReclaims             int
			want                     []EvictionGoal
		}{
			{inodes: 1},
			{leftovers: 1, wantReclaims: 1},
			{want: []EvictionGoal{forInodes}},
			{cache: 1, want: []EvictionGoal{forInodes}},
			{leftovers: 1, wantReclaims: 1},
		} {
			reclaims := 0
			onReclaim = func() {
				reclaims++
				d.inodes.Add(step.leftovers)
			}
			d.inodes.Store(step.inodes)
			d.cache = step.cache
			d.setFree(fakeDiskSize)
			d.RetryEvictions()

			d.loop.makeRoom(t.Context(), roomRequest{bytes: 1})

			d.wantGoals(step.want...)
			if reclaims != step.wantReclaims {
				t.Errorf("the leftovers are removed %d times, want %+v", reclaims, step)
			}
		}
	})
}

func TestUnreleasedSpacePausesThePeriodicCheck(t *testing.T) {
	const floor = 1000 * mib
	runFakeDisk(t, "after the unwanted files", Config{MinFree: floor}, func(t *testing.T, d *fakeDisk) {
		d.addUpload("abandoned", block, abandonedUploadDelay)
		d.cache = floor
		d.keepsSpace = true
		d.setFree(floor - mib - block)

		for _, want := range [][]EvictionGoal{{asFarAsPossible(mib)}, nil, {asFarAsPossible(mib)}} {
			d.loop.maintainFreeSpace(t.Context())
			d.wantGoals(want...)
			time.Sleep(releaseDelay/2 + 1)
		}
	})
}

func TestDiscardedFilesCostNoCachedBlob(t *testing.T) {
	for name, check := range map[string]func(*fakeDisk){
		"the periodic check": func(d *fakeDisk) { d.loop.maintainFreeSpace(d.t.Context()) },
		"a scratch file":     func(d *fakeDisk) { d.makeRoomForScratch(d.t.Context(), 1) },
		"a question":         func(d *fakeDisk) { d.FitsScratch(d.t.Context(), 1) },
	} {
		runFakeDisk(t, name, Config{Capacity: mib}, func(t *testing.T, d *fakeDisk) {
			d.budget.usage.temp = mib + 1
			d.startLoop()
			check(d)
			d.wantGoals()
		})
	}
}
