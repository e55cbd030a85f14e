package mesh_test

import (
	"bytes"
	"errors"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/node/disk"
)

const cachedSize = 100 << 10

// roomForThree gives node 0 room for three blobs of cachedSize, and more than its headroom.
func roomForThree(node int, cfg *disk.Config) {
	if node == 0 {
		cfg.Capacity = 3*cachedSize + cachedSize/2
	}
}

// rankedUpstreams is an Outside whose blobs a tag leads to, except those in ranks.
type rankedUpstreams struct {
	fakeUpstreams
	ranks map[digest.Digest]mesh.EvictionRank
}

func (m rankedUpstreams) EvictionRanks(ds []digest.Digest) (ranks []mesh.EvictionRank, err error) {
	for _, d := range ds {
		rank, ok := m.ranks[d]
		if !ok {
			rank = mesh.RankTagged
		}
		ranks = append(ranks, rank)
	}
	return ranks, nil
}

func cachedContent(i int) []byte { return bytesOf(uint64(i), cachedSize) }

// cacheMirrored stores a mirrored blob on p for each age.
func cacheMirrored(t *testing.T, p *member, names *fakeNames, ages ...time.Duration) (blobs []digest.Digest) {
	t.Helper()
	for i, age := range ages {
		d := digest.FromBytes(cachedContent(i))
		names.refer(d)
		p.hold(t, cachedContent(i))
		p.age(t, d, age)
		blobs = append(blobs, d)
	}
	return blobs
}

func wantHeld(t *testing.T, p *member, blobs []digest.Digest, want ...int) {
	t.Helper()
	var held []int
	for i, d := range blobs {
		if p.holds(d) {
			held = append(held, i)
		}
	}
	if !slices.Equal(held, want) {
		t.Errorf("blobs %v are held, want %v", held, want)
	}
}

func TestWriteEvicts(t *testing.T) {
	t.Parallel()
	const day, decade = 24 * time.Hour, 10 * 365 * 24 * time.Hour
	usual := []time.Duration{3 * day, 4 * day, 2 * day}
	for _, row := range []struct {
		name      string
		ages      []time.Duration
		ranks     map[int]mesh.EvictionRank
		wanted    []int // blobs that a push or a pin needs
		unapplied []int // blobs whose link is only in the log
		settle    time.Duration
		noLeader  bool
		size      int
		isRefused bool
		held      []int
	}{
		{name: "the least recently used", held: []int{0, 2}},
		{name: "as many as needed", size: 2 * cachedSize, held: []int{2}},
		{name: "right after a start", settle: time.Hour, held: []int{0, 2}},
		{name: "without a leader", noLeader: true, held: []int{0, 2}},
		{name: "no blob whose push awaits a leader", noLeader: true, unapplied: []int{1}, held: []int{1, 2}},
		{name: "not before the log is replayed", settle: time.Hour, noLeader: true, isRefused: true, held: []int{0, 1, 2}},
		{name: "nothing for a blob that cannot fit", size: 4 * cachedSize, isRefused: true, held: []int{0, 1, 2}},
		{name: "no blob that must stay", wanted: []int{1}, held: []int{1, 2}},
		{name: "nothing if too much must stay", wanted: []int{0, 1}, size: 2 * cachedSize, isRefused: true, held: []int{0, 1, 2}},
		{name: "an irreplaceable blob last", ranks: map[int]mesh.EvictionRank{1: mesh.RankIrreplaceable}, size: 2 * cachedSize, held: []int{1}},
		{name: "an irreplaceable blob if need be", ranks: map[int]mesh.EvictionRank{1: mesh.RankIrreplaceable}, size: 3 * cachedSize},
		{name: "an untagged blob early", ranks: map[int]mesh.EvictionRank{0: mesh.RankUntagged}, held: []int{1, 2}},
		{name: "but not one in use", ages: []time.Duration{time.Hour, 4 * day, day}, ranks: map[int]mesh.EvictionRank{0: mesh.RankUntagged}, held: []int{0, 2}},
		{name: "blobs that a wrong clock dated ahead before the one in use", ages: []time.Duration{-decade, time.Minute, -decade}, size: 2 * cachedSize, held: []int{1}},
	} {
		simulateCase(t, row.name, func(t *testing.T) {
			upstreams := rankedUpstreams{fakeUpstreams{isRefetchable: true}, map[digest.Digest]mesh.EvictionRank{}}
			for i, rank := range row.ranks {
				upstreams.ranks[digest.FromBytes(cachedContent(i))] = rank
			}
			c, names := newReconcilingCluster(t, option{disk: roomForThree, config: func(cfg *mesh.BlobsConfig) {
				cfg.Outside, cfg.Settle = upstreams, max(row.settle, cfg.Settle)
			}}, "a")
			if row.ages == nil {
				row.ages = usual
			}
			p := c.nodes[0]
			blobs := cacheMirrored(t, p, names, row.ages...)
			for _, i := range row.wanted {
				names.want(blobs[i], cachedSize)
			}
			unapplied := map[digest.Digest]bool{}
			for _, i := range row.unapplied {
				unapplied[blobs[i]] = true
			}
			names.mu.Lock()
			names.isStale, names.unapplied = row.noLeader, unapplied
			names.mu.Unlock()
			content := bytesOf(9, max(row.size, cachedSize))
			err := p.blobs.Put(t.Context(), digest.FromBytes(content), int64(len(content)), bytes.NewReader(content))
			if (err != nil && !errors.Is(err, oci.ErrDiskFull)) || (err != nil) != row.isRefused {
				t.Errorf("push: %v", err)
			}
			wantHeld(t, p, blobs, row.held...)
		})
	}
}

// A copy of a pushed blob makes room only if its owner confirms another.
func TestWriteKeepsUnconfirmedCopies(t *testing.T) {
	t.Parallel()
	for name, inject := range map[string]func(c *cluster, d digest.Digest){
		"the owner lacks it": func(c *cluster, d digest.Digest) { c.nodes[1].lose(c.t, d) },
		"the owner is down":  func(c *cluster, _ digest.Digest) { c.setDown(c.nodes[1], true) },
	} {
		simulateCase(t, name, func(t *testing.T) {
			c, names := newReconcilingCluster(t, option{disk: roomForThree}, "-a", "a")
			blobs := cacheMirrored(t, c.nodes[0], names, time.Hour, time.Hour, time.Hour)
			for i, d := range blobs {
				names.want(d, cachedSize)
				c.nodes[1].hold(t, cachedContent(i))
				inject(c, d)
			}
			content := cachedContent(9)
			if err := c.nodes[0].store.Put(t.Context(), digest.FromBytes(content), cachedSize, bytes.NewReader(content)); !errors.Is(err, oci.ErrDiskFull) {
				t.Errorf("write: %v", err)
			}
			wantHeld(t, c.nodes[0], blobs, 0, 1, 2)
		})
	}
}

// Without any write, a nearly full disk gets its headroom, at the cost of a small part of the cache.
func TestRoomIsKeptAhead(t *testing.T) {
	t.Parallel()
	const n = 30
	simnet.Run(t, func(t *testing.T) {
		c, names := newReconcilingCluster(t, option{
			disk:   func(_ int, cfg *disk.Config) { cfg.Capacity = n*cachedSize + cachedSize/4 },
			config: func(cfg *mesh.BlobsConfig) { cfg.Outside = fakeUpstreams{isRefetchable: true} },
		}, "a")
		p := c.nodes[0]
		blobs := cacheMirrored(t, p, names, slices.Repeat([]time.Duration{time.Hour}, n)...)
		until(t, "a further blob fits", func() bool { return p.store.Fits(cachedSize) })
		if held := slices.DeleteFunc(blobs, func(d digest.Digest) bool { return !p.holds(d) }); len(held) < n-n/10 {
			t.Errorf("only %d of %d blobs are left", len(held), n)
		}
	})
}

// A blob that is pulled while the clock is decades behind the log outlasts those used long ago.
func TestClockBehindKeepsBlobInUse(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		logTime := time.Now().AddDate(50, 0, 0)
		c, names := newReconcilingCluster(t, option{
			disk: func(i int, cfg *disk.Config) {
				roomForThree(i, cfg)
				cfg.EarliestTime = func() time.Time { return logTime }
			},
			config: func(cfg *mesh.BlobsConfig) { cfg.Outside = fakeUpstreams{isRefetchable: true} },
		}, "a")
		p := c.nodes[0]
		names.clock = logTime
		blobs := cacheMirrored(t, p, names, 0, 0, 0)
		for i, d := range blobs {
			if err := os.Chtimes(p.file(d), time.Time{}, logTime.AddDate(0, 0, i-90)); err != nil {
				t.Fatal(err)
			}
		}
		p.mustRead(t, cachedContent(0))
		p.hold(t, cachedContent(9))
		wantHeld(t, p, blobs, 0, 2)
	})
}

// Below the floor the whole cache goes, except a blob whose client is about to open it.
func TestFloorSparesFreshBlob(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, names := newReconcilingCluster(t, option{
			disk:   func(_ int, cfg *disk.Config) { cfg.MinFree = 1 << 60 },
			config: func(cfg *mesh.BlobsConfig) { cfg.Outside = fakeUpstreams{isRefetchable: true} },
		}, "a")
		p := c.nodes[0]
		blobs := cacheMirrored(t, p, names, 0, time.Hour)
		until(t, "the old blob is evicted", func() bool { return !p.holds(blobs[1]) })
		wantHeld(t, p, blobs, 0)
	})
}

// TestOversizedBlobEvictsNothing: a blob that is larger than the cache is served, and costs no other copy, neither for
// room on the disk nor in the next pass.
func TestOversizedBlobEvictsNothing(t *testing.T) {
	t.Parallel()
	for name, limitDisk := range map[string]func(int, *disk.Config){"large disk": nil, "small disk": roomForThree} {
		simulateCase(t, name, func(t *testing.T) {
			c, names := newReconcilingCluster(t, option{replicas: 1, disk: limitDisk, config: func(cfg *mesh.BlobsConfig) { cfg.CacheSize = 2 * cachedSize }}, "-a", "a")
			reader, owner := c.nodes[0], c.nodes[1]
			var blobs []digest.Digest
			for i, size := range []int{cachedSize, cachedSize, 3 * cachedSize} {
				content := bytesOf(uint64(i), size)
				d := digest.FromBytes(content)
				names.want(d, size)
				owner.hold(t, content)
				reader.mustRead(t, content)
				blobs = append(blobs, d)
			}
			reader.reconcile(t)
			wantHeld(t, reader, blobs, 0, 1)
		})
	}
}
