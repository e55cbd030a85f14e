package mesh_test

import (
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh"
)

// fakeNames is the Names of a whole cluster: what a replica of the real one
// answers, kept in a map.
type fakeNames struct {
	mu        sync.Mutex
	clock     time.Time // of the log
	wanted    map[digest.Digest]mesh.Wanted
	named     map[digest.Digest]time.Time // log time when each was named
	order     []digest.Digest             // wanted, sorted; nil after a change
	isStale   bool                        // cannot be proven current
	lostCalls int                         // calls of Lost
	onLookup  func([]digest.Digest)       // called after each look at what is referenced

	unapplied map[digest.Digest]bool // referenced by log entries that reads do not show
}

func newFakeNames() *fakeNames {
	return &fakeNames{clock: time.Now(), wanted: map[digest.Digest]mesh.Wanted{}, named: map[digest.Digest]time.Time{}}
}

// want names d as a push does; refer as the manifest of a push that came
// before its blobs.
func (c *fakeNames) want(d digest.Digest, size int) {
	c.refer(d)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wanted[d], c.order = mesh.Wanted{Digest: d, Size: int64(size)}, nil
}

func (c *fakeNames) refer(d digest.Digest) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock = c.clock.Add(time.Second)
	c.named[d] = c.clock
}

func (c *fakeNames) unname(d digest.Digest) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.wanted, d)
	c.order = nil
	delete(c.named, d)
}

func (c *fakeNames) isLost(d digest.Digest) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.wanted[d].Lost
}

func (c *fakeNames) Sync(context.Context) (time.Time, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isStale {
		return time.Time{}, errors.New("no leader")
	}
	c.clock = c.clock.Add(time.Second)
	return c.clock, nil
}

func (c *fakeNames) Wanted(after digest.Digest, n int) ([]mesh.Wanted, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.order) != len(c.wanted) {
		c.order = slices.Sorted(maps.Keys(c.wanted))
	}
	from, found := slices.BinarySearch(c.order, after)
	if found {
		from++
	}
	var page []mesh.Wanted
	for _, d := range c.order[from:min(from+n, len(c.order))] {
		page = append(page, c.wanted[d])
	}
	return page, nil
}

func (c *fakeNames) Sizes(ds []digest.Digest) ([]int64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	sizes := make([]int64, len(ds))
	for i, d := range ds {
		sizes[i] = c.wanted[d].Size
	}
	return sizes, nil
}

func (c *fakeNames) Referenced(ds []digest.Digest) ([]bool, error) {
	c.mu.Lock()
	named := make([]bool, len(ds))
	for i, d := range ds {
		_, named[i] = c.named[d]
	}
	looked := c.onLookup
	c.mu.Unlock()
	if looked != nil {
		looked(ds)
	}
	return named, nil
}

func (c *fakeNames) UnappliedBlobs() (map[digest.Digest]bool, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.unapplied, nil
}

func (c *fakeNames) Lost(_ context.Context, d digest.Digest, since time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lostCalls++
	w, wanted := c.wanted[d]
	if !wanted || !c.named[d].Before(since) {
		return errors.New("named since")
	}
	w.Lost = true
	c.wanted[d] = w
	return nil
}

func (c *fakeNames) Found(_ context.Context, d digest.Digest) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	w := c.wanted[d]
	w.Lost = false
	c.wanted[d] = w
	return nil
}

// newReconcilingCluster is a cluster whose nodes run passes over one metadata.
func newReconcilingCluster(t testing.TB, opt option, zones ...string) (*cluster, *fakeNames) {
	names, config := newFakeNames(), opt.config
	opt.config = func(cfg *mesh.BlobsConfig) {
		cfg.Names, cfg.Settle = names, time.Nanosecond
		if config != nil {
			config(cfg)
		}
	}
	c := newCluster(t, opt, zones...)
	time.Sleep(time.Nanosecond) // the nodes settle
	return c, names
}

func (p *member) reconcile(t *testing.T) {
	t.Helper()
	if err := p.blobs.Reconcile(t.Context()); err != nil {
		t.Fatalf("node %s: %v", p.id, err)
	}
}

// file returns where p keeps d.
func (p *member) file(d digest.Digest) string {
	return filepath.Join(p.dir, "blobs", string(d.Algorithm()), d.Encoded()[:2], d.Encoded())
}

// age makes p's copy of d unused for so long.
func (p *member) age(t *testing.T, d digest.Digest, ago time.Duration) {
	t.Helper()
	if err := os.Chtimes(p.file(d), time.Time{}, time.Now().Add(-ago)); err != nil {
		t.Fatal(err)
	}
}

func (p *member) lose(t testing.TB, d digest.Digest) {
	t.Helper()
	if err := os.Remove(p.file(d)); err != nil {
		t.Fatal(err)
	}
}

// wantPlacement checks that exactly the owners hold each blob, and others at most
// where surplus is allowed.
func (c *cluster) wantPlacement(t *testing.T, blobs []digest.Digest, surplus bool) {
	t.Helper()
	for _, d := range blobs {
		owners, holders := c.owners(d), c.holders(d)
		slices.Sort(holders)
		for _, id := range owners {
			if !slices.Contains(holders, id) {
				t.Errorf("owner %s lacks %s", id, d)
			}
		}
		if len(holders) > len(owners) && !surplus {
			t.Errorf("%s is held by %v and owned by %v", d, holders, owners)
		}
	}
}

// spread names n blobs and puts each at its owners.
func (c *cluster) spread(t *testing.T, names *fakeNames, n int) (blobs []digest.Digest) {
	t.Helper()
	for i := range n {
		content := bytesOf(uint64(i), 1000+100*i)
		d := digest.FromBytes(content)
		for _, id := range c.owners(d) {
			c.peer(id).hold(t, content)
		}
		names.want(d, len(content))
		blobs = append(blobs, d)
	}
	return blobs
}

func isPassDue(p *member) bool {
	select {
	case <-p.blobs.Due():
		return true
	default:
		return false
	}
}
