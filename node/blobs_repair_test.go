package node

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// flip changes one byte of a stored blob behind the node's back.
func (c *cluster) flip(i int, d digest.Digest) {
	c.t.Helper()
	b, err := os.ReadFile(c.blobFile(i, d))
	if err == nil {
		b[len(b)/2] ^= 1
		err = os.WriteFile(c.blobFile(i, d), b, 0o600)
	}
	if err != nil {
		c.t.Fatal(err)
	}
}

// TestRepair takes bytes away in every way that a disk can, and pulls all of
// them from each node once passes have been there.
func TestRepair(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, func(cfg *Config) { cfg.Replicas, cfg.ScrubRate = 2, "1GiB" })
		all := c.others()
		images := c.pushMany(9, 20<<10, all...)
		d := images["app0"].layer()
		c.await("all copies", c.placed(all, images, false))
		// The pulls of one row queue checks in the background. Such a check may find the damage of the next
		// row first, and counts it only after the file has gone.
		awaitBadBlobs := func(i int, want int64) {
			c.await("the damage is counted", func() error {
				if n := c.nodes[i].disk.Stats().BlobsBad; n != want {
					return fmt.Errorf("%d bad blobs found, want %d", n, want)
				}
				return nil
			})
		}
		for _, row := range []struct {
			name string
			take func(t *testing.T, i int)
		}{
			{"a file is deleted", func(t *testing.T, i int) {
				if err := os.Remove(c.blobFile(i, d)); err != nil {
					t.Fatal(err)
				}
				c.nodes[i].blobs.Wake()
			}},
			{"a check finds a flipped byte", func(t *testing.T, i int) {
				c.flip(i, d)
				_ = c.nodes[i].disk.Check(t.Context(), d) // the count shows its result
				awaitBadBlobs(i, 1)
			}},
			{"scrubbing finds a flipped byte", func(t *testing.T, i int) {
				c.flip(i, d)
				c.nodes[i].scrubBlobs(t.Context())
				awaitBadBlobs(i, 2)
			}},
			{"the folder is wiped while the node runs, which ends it", func(t *testing.T, i int) {
				if err := os.RemoveAll(filepath.Join(c.cfgs[i].Data, "blobs")); err != nil {
					t.Fatal(err)
				}
				c.nodes[i].blobs.Wake()
				ctx, cancel := context.WithTimeout(t.Context(), patience)
				defer cancel()
				if err := c.nodes[i].Wait(ctx); err == nil || !strings.Contains(err.Error(), "the folder of the blobs is gone") {
					t.Errorf("error %v, want one that says what is gone", err)
				}
				c.restart(i)
			}},
			{"the folder is wiped while the node is down", func(t *testing.T, i int) {
				c.nodes[i].Stop()
				if err := os.RemoveAll(filepath.Join(c.cfgs[i].Data, "blobs")); err != nil {
					t.Fatal(err)
				}
				c.restart(i)
			}},
		} {
			simnet.RunRow(t, row.name, func(t *testing.T) {
				i := c.owners(0, d)[0]
				row.take(t, i)
				c.await("all copies again", c.placed(all, images, false))
				c.pullMany(images, i)
			})
		}
	})
}

// TestOutAndBack: the copies of a member that stays offline are made elsewhere,
// and go when it is back.
func TestOutAndBack(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 4, func(cfg *Config) { cfg.Replicas, cfg.OutAfter, cfg.CacheSize = 2, time.Second, "0" })
		all := c.others()
		images := c.pushMany(8, 10<<10, all...)
		away := c.others(c.leader(all...))[0]
		here := c.others(away)
		standing := func(want string) func() error {
			return func() error {
				for _, m := range c.nodes[here[0]].Status(t.Context()).Members {
					if m.ID == c.nodes[away].id() && m.Standing != want {
						return fmt.Errorf("%s is %s, %s", m.Name, m.State, m.Standing)
					}
				}
				return nil
			}
		}
		c.nodes[away].crash()
		c.await("the member to be out", standing("out"))
		c.heal("its copies at others", here, c.placed(here, images, false))
		c.pullMany(images, here[0])
		c.restart(away)
		c.await("the member to be in again", standing("in"))
		c.heal("the copies where they belong", all, c.placed(all, images, true))
		c.pullMany(images, away)
	})
}

// TestEviction: of the copies that a node need not hold the least recently used
// go first, and none whose owner cannot vouch for its own.
func TestEviction(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const size = 100 << 10
		c := newCluster(t, 3, func(cfg *Config) { cfg.Replicas, cfg.CacheSize = 1, "350KiB" })
		var of [3][]digest.Digest // layers, by their owner
		images := map[string]image{}
		for k := 0; len(of[1]) < 2 || len(of[2]) < 3; k++ {
			img := newImage(size)
			if i := c.owners(0, img.layer())[0]; i > 0 && len(of[i]) < 1+i {
				repo := fmt.Sprintf("app%d", k)
				c.push(0, repo, "v1", img)
				images[repo] = img
				of[i] = append(of[i], img.layer())
			}
		}
		c.await("all copies", c.placed(c.others(), images, false))
		c.nodes[1].crash()
		c.await("the dead node to be seen", func() error {
			if !c.nodes[0].members.Down(c.nodes[1].id()) {
				return fmt.Errorf("it seems up")
			}
			return nil
		})
		// The dead node's come first and third.
		order := []digest.Digest{of[1][0], of[2][0], of[1][1], of[2][1], of[2][2]}
		for k, d := range order {
			used := time.Now().Add(time.Duration(k-len(order)) * time.Minute)
			if err := os.Chtimes(c.blobFile(0, d), used, used); err != nil {
				t.Fatal(err)
			}
		}
		want := []digest.Digest{order[0], order[2], order[4]}
		left := func() (left []digest.Digest) {
			for _, d := range order {
				if c.nodes[0].disk.Has(d) {
					left = append(left, d)
				}
			}
			return left
		}
		c.heal("room", []int{0}, func() error {
			if got := left(); len(got) > len(want) {
				return fmt.Errorf("%d copies left", len(got))
			}
			return nil
		})
		if got := left(); !slices.Equal(got, want) {
			t.Errorf("of %v\n%v are left, want\n%v", order, got, want)
		}
		c.restart(1)
		c.pullMany(images, 0)
	})
}

// TestRebalance: who comes, or weighs more or less than before, gets the copies
// that are its own, and the others let go of theirs.
func TestRebalance(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		lean := func(cfg *Config) { cfg.Replicas, cfg.CacheSize = 1, "0" }
		c := newCluster(t, 2, lean)
		images := c.pushMany(15, 5<<10, 0, 1)
		c.heal("a copy at each owner alone", c.others(), c.placed(c.others(), images, true))
		held := func(i int) (n int) {
			for _, img := range images {
				for d := range img.blobs {
					n += len(c.holders(d, []int{i}))
				}
			}
			return n
		}

		c.add(lean)
		settled := func(weight int64) {
			t.Helper()
			c.await("all to know the weights", func() error {
				for _, n := range c.nodes {
					m, err := n.findMember("n2")
					if err != nil || int64(m.Weight) != weight || len(n.members.Ring().Nodes()) != 3 {
						return fmt.Errorf("%+v, %w", m, err)
					}
				}
				return nil
			})
			c.heal("a copy at each owner alone", c.others(), c.placed(c.others(), images, true))
			c.pullMany(images, 0)
			c.heal("a copy at each owner alone", c.others(), c.placed(c.others(), images, true))
		}
		settled(1)
		before := held(2)
		if before == 0 {
			t.Error("the new node owns nothing")
		}
		for _, weight := range []int64{20, 0} {
			c.nodes[2].Stop()
			c.cfgs[2].Weight = weight
			c.restart(2)
			settled(weight)
			if n := held(2); (weight > 0 && n <= before) || (weight == 0 && n > 0) {
				t.Errorf("with weight %d it holds %d copies, before %d", weight, n, before)
			}
		}
	})
}

// TestHealthOfCopies: what the passes saw is there for people to read.
func TestHealthOfCopies(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		images := c.pushMany(3, 1<<10, 0)
		status := func(want admin.CopiesStatus) func() error {
			return func() error {
				got := c.nodes[1].Status(t.Context()).Copies
				if got.Blobs != want.Blobs || got.Short != want.Short || got.Lost != want.Lost || len(got.Silent) != len(want.Silent) {
					return fmt.Errorf("%+v, want %+v", got, want)
				}
				return nil
			}
		}
		c.heal("nothing missing", c.others(), status(admin.CopiesStatus{Blobs: 6}))
		gone := c.others(1, c.leader(0, 1, 2))[0]
		c.nodes[gone].crash()
		here := c.others(gone)
		c.heal("one copy short, and one member silent", here, status(admin.CopiesStatus{Blobs: 6, Short: 6, Silent: make([]string, 1)}))
		c.restart(gone)
		c.heal("nothing missing", c.others(), status(admin.CopiesStatus{Blobs: 6}))
		c.pullMany(images, gone)
	})
}
