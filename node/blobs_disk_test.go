package node

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/disk"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
)

// A node mirrors more than its capacity, still takes a push, and says when a blob cannot fit.
func TestCacheStaysWithinCapacity(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, steady, func(cfg *Config) { cfg.Capacity = "2MiB" })
		s := c.outside(0, registrytest.DockerHub)
		for i := range 6 {
			name := s.Name(fmt.Sprint("app", i))
			if err := c.pullMirrored(0, asNamed(s.Host, name), "v", s.Image(name, "amd64", []int{400 << 10}, "v").Digest); err != nil {
				t.Fatal(err)
			}
		}
		c.push(0, "own", "v", newImage(300<<10))
		if n := c.nodes[0].blobs.Stats().Evicted; n == 0 {
			t.Error("nothing was evicted")
		}
		if err := c.tryPush(0, "own", "large", newImage(2<<20)); err == nil {
			t.Error("a push beyond the capacity was accepted")
		}
		c.do(0, http.StatusOK, http.MethodGet, "/readyz?write", nil)
		status := c.nodes[0].Status(t.Context())
		if status.Disk.Total != 2<<20 || !slices.ContainsFunc(status.Notes, func(line string) bool { return strings.Contains(line, "did not fit") }) {
			t.Errorf("disk %+v, notes %q", status.Disk, status.Notes)
		}
	})
}

func TestScrubBeginsSoonAfterStart(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.flip(0, c.pushBlob(0, "app", 10_000))
		c.nodes[0].Stop()
		c.cfgs[0].scrubDelay = time.Millisecond
		c.restart(0)
		c.await("the damage is found", func() error {
			if c.nodes[0].disk.Stats().BlobsBad == 0 {
				return errors.New("no blob is quarantined")
			}
			return nil
		})
	})
}

func TestCapacityKeepsWeightOfMember(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		size, err := disk.Size(t.TempDir())
		if err != nil || weightOf(size) < 2 {
			t.Skip("the disk is too small for a capacity to change the weight: ", err)
		}
		for capacityAtJoin, want := range map[string]int64{"0": weightOf(size), "1GiB": 1} {
			c := newCluster(t, 1, func(cfg *Config) { cfg.Weight, cfg.Capacity = OfDisk, capacityAtJoin })
			c.nodes[0].Stop()
			c.cfgs[0].Capacity = "1GiB"
			c.restart(0)
			if got := c.nodes[0].selfMember().Weight; int64(got) != want {
				t.Errorf("joined with capacity %s: weight %d, want %d", capacityAtJoin, got, want)
			}
		}
	})
}

// TestVolumeSizeSparesOlderDirectories: an upgrade that adds --volume-size refuses no pushes.
func TestVolumeSizeSparesOlderDirectories(t *testing.T) {
	t.Parallel()
	fresh, older := &datadir.Dir{Root: t.TempDir()}, &datadir.Dir{Root: t.TempDir()}
	join := func(dir *datadir.Dir) {
		if err := dir.SaveMembership(metadata.Cluster{ID: "mesh"}, false); err != nil {
			t.Fatal(err)
		}
	}
	join(older)
	for i, row := range []struct {
		dir                        *datadir.Dir
		capacity, volumeSize, want int64
	}{{fresh, 0, 50, 50}, {fresh, 0, 60, 60}, {fresh, 70, 60, 70}, {older, 0, 50, 0}, {older, 70, 50, 70}, {older, 0, 50, 0}} {
		if got, err := row.dir.ChooseCapacity(row.capacity, row.volumeSize); got != row.want || err != nil {
			t.Errorf("start %d: capacity %d, want %d: %v", i, got, row.want, err)
		}
		join(row.dir)
	}
}

// The receivers of a push's copies verify them, so the sender has no reason to hash the blob again.
func TestCopiesOfAPushTriggerNoCheck(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		pushed := newImage(100_000)
		c.push(0, "app", "v", pushed)
		c.await("all copies", c.placed(c.others(), map[string]image{"app": pushed}, false))
		// Checks run in order, so this one ends after any that the push has queued.
		const size = 1000
		d := c.pushBlob(0, "app", size)
		for range 2 {
			c.do(0, http.StatusOK, http.MethodGet, "/v2/app/blobs/"+d.String(), nil)
		}
		c.await("a check of only the blob that was pulled twice", func() error {
			if n := c.nodes[0].disk.Stats().BytesScrubbed; n != size {
				return fmt.Errorf("%d bytes were checked, want %d", n, size)
			}
			return nil
		})
	})
}
