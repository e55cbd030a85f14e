package node

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// unused is how long names and bytes stay in these tests that nothing needs.
const unused = 3 * time.Second

// garbage lists the data that node i would collect: which nodes' bytes, and which names.
func (c *cluster) garbage(i int) (entries map[string]int) {
	c.t.Helper()
	var g admin.Garbage
	if err := json.Unmarshal(c.operate(i, http.StatusOK, http.MethodGet, "gc").body, &g); err != nil {
		c.t.Fatal(err)
	}
	entries = map[string]int{}
	for _, e := range g.Entries {
		if e.Why == "" || e.Since.IsZero() || time.Since(e.Since) < unused {
			c.t.Errorf("no reason to collect %+v", e)
		}
		entries[fmt.Sprintf("%s %s %s", e.Kind, e.Where, e.Digest)]++
	}
	return entries
}

// TestGarbage: names that nothing needs go, then bytes that nothing names. What
// goes is listed before.
func TestGarbage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, func(cfg *Config) { cfg.Replicas, cfg.Unused = 2, unused })
		all := c.others()
		kept := c.pushMany(2, 5000, 0, 1)
		stray := c.pushBlob(1, "app0", 2000)
		unlinked := c.pushBlob(2, "app0", 3000)
		deleted := newImage(4000)
		c.push(0, "app0", "old", deleted)
		windows := newImage(6000) // with a layer that need not be distributed, and was pushed
		c.push(0, "win", "plain", windows)
		base := c.pushBlob(1, "win", 7000)
		c.putManifest(0, "win", v1.MediaTypeImageManifest, strings.Replace(string(windows.manifest), `"layers":[`,
			fmt.Sprintf(`"layers":[{"mediaType":"application/vnd.docker.image.rootfs.foreign.diff.tar.gzip","digest":%q,"size":7000},`, base), 1))
		c.await("the copies", func() error {
			for _, d := range []digest.Digest{stray, unlinked, deleted.layer()} {
				if n := len(c.holders(d, all)); n < 2 {
					return fmt.Errorf("%d copies of %s", n, d)
				}
			}
			return c.placed(all, kept, false)()
		})
		if _, err := c.nodes[0].catalog.UnlinkBlob(t.Context(), "app0", unlinked); err != nil { // unlike a DELETE, it leaves only bytes
			t.Fatal(err)
		}
		c.do(0, http.StatusAccepted, http.MethodDelete, "/v2/app0/manifests/"+deleted.digest.String(), nil)

		want := map[string]int{"link app0 " + stray.String(): 1}
		for d := range deleted.blobs {
			want["link app0 "+d.String()] = 1
		}
		for _, i := range c.holders(unlinked, all) {
			want[fmt.Sprintf("bytes n%d %s", i, unlinked)] = 1
		}
		for _, i := range all {
			c.await("the garbage to be listed", func() error {
				if got := c.garbage(i); !maps.Equal(got, want) {
					return fmt.Errorf("node %d lists %v, want %v", i, got, want)
				}
				return nil
			})
		}
		gone := append(slices.Collect(maps.Keys(deleted.blobs)), stray, unlinked)
		c.await("the garbage to go", func() error {
			c.operate(1, http.StatusAccepted, http.MethodPost, "gc")
			for _, d := range gone {
				for _, i := range all {
					if a, err := c.try(i, http.MethodHead, "/v2/app0/blobs/"+d.String(), nil); err != nil || a.status != http.StatusNotFound {
						return fmt.Errorf("%s is named at node %d: %d %w", d, i, a.status, err)
					}
				}
				if at := c.holders(d, all); len(at) > 0 {
					return fmt.Errorf("%s is held by %v", d, at)
				}
			}
			return nil
		})
		c.pullMany(kept, all...)
		for _, i := range all {
			c.do(i, http.StatusOK, http.MethodHead, "/v2/win/blobs/"+base.String(), nil)
			c.do(i, http.StatusOK, http.MethodGet, "/v2/win/blobs/"+base.String(), nil)
		}
		if got := c.garbage(0); len(got) > 0 {
			t.Errorf("still garbage: %v", got)
		}
	})
}

// TestKeepUntagged: manifests without a tag stay until the mesh is told
// otherwise, and then those stay that others need or that speak of others.
func TestKeepUntagged(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, func(cfg *Config) { cfg.Unused = unused })
		tagged, child, plain := newImage(1000), newImage(1001), newImage(1002)
		c.push(0, "app", "v1", tagged)
		c.push(1, "app", child.digest.String(), child)
		c.push(2, "app", plain.digest.String(), plain)
		index := fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"manifests":[{"mediaType":%q,"digest":%q,"size":%d}]}`,
			v1.MediaTypeImageIndex, v1.MediaTypeImageManifest, child.digest, len(child.manifest))
		c.do(0, http.StatusCreated, http.MethodPut, "/v2/app/manifests/index", []byte(index), "Content-Type", v1.MediaTypeImageIndex)
		signature := c.putManifest(0, "app", v1.MediaTypeImageManifest, strings.Replace(string(tagged.manifest), `"layers"`,
			fmt.Sprintf(`"subject":{"mediaType":%q,"digest":%q,"size":%d},"layers"`, v1.MediaTypeImageManifest, tagged.digest, len(tagged.manifest)), 1))

		there := func(want int, d digest.Digest) func() error {
			return func() error {
				a, err := c.try(1, http.MethodGet, "/v2/app/manifests/"+d.String(), nil)
				if err == nil && a.status != want {
					err = fmt.Errorf("%d, want %d", a.status, want)
				}
				return err
			}
		}
		gone := func(d digest.Digest) func() error { // asks the catalog, because a client's request would count as a pull
			return func() error {
				if _, err := c.nodes[1].catalog.ManifestHere("app", d); !errors.Is(err, oci.ErrManifestUnknown) {
					return fmt.Errorf("%s is stored: %v", d, err)
				}
				return there(http.StatusNotFound, d)()
			}
		}
		stay := []digest.Digest{tagged.digest, child.digest, signature, digest.FromString(index)}
		old := time.Now()
		stray := c.pushBlob(0, "app", 100) // younger than all of them
		c.heal("a round after all are old enough", c.others(), func() error {
			if _, err := c.nodes[0].catalog.Blob(t.Context(), "app", stray); err == nil {
				return fmt.Errorf("%v old", time.Since(old))
			}
			return nil
		})
		for _, d := range append(stay, plain.digest) {
			if err := there(http.StatusOK, d)(); err != nil {
				t.Errorf("without a policy: %s: %v", d, err)
			}
		}
		c.operate(0, http.StatusBadRequest, http.MethodPut, "gc/untagged?after=1s")
		c.operate(0, http.StatusBadRequest, http.MethodPut, "gc/untagged?after=soon")
		c.operate(2, http.StatusAccepted, http.MethodPut, "gc/untagged?after="+unused.String())
		c.await("the manifest that nothing keeps to be listed, alone", func() error {
			if got := c.garbage(1); len(got) != 1 || got["manifest app "+plain.digest.String()] != 1 {
				return fmt.Errorf("listed are %v", got)
			}
			return nil
		})
		c.heal("what nothing keeps to go", c.others(), gone(plain.digest))
		for _, d := range stay {
			if err := there(http.StatusOK, d)(); err != nil {
				t.Errorf("with the policy: %s: %v", d, err)
			}
		}
		c.pull(2, "app", child.digest.String(), child)
		c.do(0, http.StatusAccepted, http.MethodDelete, "/v2/app/manifests/"+tagged.digest.String(), nil)
		c.heal("what spoke of it to go too", c.others(), gone(signature))
		c.operate(0, http.StatusAccepted, http.MethodPut, "gc/untagged?after=0")
		c.await("the policy to be gone", func() error {
			if after := c.nodes[1].Status(t.Context()).Cluster.UntaggedAfter; after != 0 {
				return fmt.Errorf("it is %v", after)
			}
			return nil
		})
	})
}

// TestLost: a blob that no node has any more is unknown once all have said so,
// and not before. A push brings it back, and so does its file.
func TestLost(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, func(cfg *Config) { cfg.Replicas = 2 })
		all := c.others()
		images := c.pushMany(1, 5000, all...)
		img := images["app0"]
		d := img.layer()
		path := "/v2/app0/blobs/" + d.String()
		c.await("all copies", c.placed(all, images, false))
		// A node commits its cached copy after the client has the last byte, so a download that still runs would undo the loss.
		loseAt := func(nodes []int) {
			t.Helper()
			c.await("every copy to be gone", func() error {
				for _, i := range nodes {
					if err := os.Remove(c.blobFile(i, d)); err != nil && !errors.Is(err, os.ErrNotExist) {
						t.Fatal(err)
					}
				}
				for _, i := range nodes {
					if c.nodes[i].disk.Stats().FillsActive > 0 {
						return fmt.Errorf("node %d is downloading", i)
					}
					if _, err := os.Stat(c.blobFile(i, d)); err == nil {
						return fmt.Errorf("node %d has a new copy", i)
					}
				}
				return nil
			})
		}
		answers := func(want int, nodes []int, methods ...string) func() error {
			return func() error {
				for _, i := range nodes {
					for _, method := range methods {
						if a, err := c.try(i, method, path, nil); err != nil || a.status != want {
							return errors.Join(fmt.Errorf("%s at node %d: %d, want %d", method, i, a.status, want), err)
						}
					}
				}
				return nil
			}
		}
		lost := func(want int64) func() error {
			return func() error {
				if got := c.nodes[0].Status(t.Context()); got.Copies.Lost != want {
					return fmt.Errorf("%d lost, want %d: %q", got.Copies.Lost, want, got.Notes)
				}
				return nil
			}
		}

		away := c.others(c.leader(all...))[0]
		here := c.others(away)
		c.nodes[away].crash()
		loseAt(all)
		c.await("the member to be seen down", func() error {
			for _, i := range here {
				if !c.nodes[i].members.Down(c.nodes[away].id()) {
					return fmt.Errorf("node %d does not", i)
				}
			}
			return nil
		})
		for range 3 {
			for _, i := range here {
				c.nodes[i].expireAndReconcile(t.Context())
			}
		}
		if err := answers(http.StatusServiceUnavailable, here, http.MethodGet)(); err != nil {
			t.Errorf("while a member is down: %v", err)
		}
		if err := answers(http.StatusNotFound, here, http.MethodHead)(); err != nil {
			t.Errorf("while no live member has the blob, a client that pushes must upload it: %v", err)
		}
		if err := lost(0)(); err != nil {
			t.Errorf("while a member that may have the blob is down: %v", err)
		}
		c.restart(away)
		c.heal("the loss to be known", all, answers(http.StatusNotFound, all, http.MethodGet, http.MethodHead))
		c.heal("it to be counted", all, lost(1))

		c.push(1, "app0", "v1", img) // as a client does after HEAD
		if err := answers(http.StatusOK, all, http.MethodGet, http.MethodHead)(); err != nil {
			t.Errorf("after the push: %v", err)
		}
		c.heal("it to be counted no more", all, lost(0))

		c.await("all copies", c.placed(all, images, false))
		loseAt(all)
		c.heal("the loss to be known again", all, answers(http.StatusNotFound, all, http.MethodGet, http.MethodHead))
		file := c.blobFile(c.owners(0, d)[1], d)
		if err := os.WriteFile(filepath.Clean(file), img.blobs[d], 0o600); err != nil {
			t.Fatal(err)
		}
		c.heal("it to be found", all, answers(http.StatusOK, all, http.MethodGet, http.MethodHead))
		c.heal("all copies", all, c.placed(all, images, false))
		c.heal("it to be counted no more", all, lost(0))
	})
}

// TestPurgeTakesWhatWasJustPulled: a script that deletes a leaked secret runs the command only once.
func TestPurgeTakesWhatWasJustPulled(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		leaked := newImage(1 << 10)
		c.push(0, "app", "leaked", leaked)
		c.pull(0, "app", "leaked", leaked)
		c.do(0, http.StatusAccepted, http.MethodDelete, "/v2/app/manifests/"+leaked.digest.String(), nil)
		done, err := c.nodes[0].DropUnneeded(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		for d := range leaked.blobs {
			if c.nodes[0].disk.Has(d) {
				t.Errorf("%s is still on the disk after %+v", d, done)
			}
		}
	})
}

// TestPurge: the bytes of a deleted image leave every disk now. A push that had stored its
// bytes, and not named them yet, is not confirmed without them.
func TestPurge(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		kept, deleted, slow := newImage(1<<10), newImage(1<<20), []byte("the layer of a slow push")
		c.push(0, "app", "kept", kept)
		c.push(0, "app", "deleted", deleted)
		c.do(0, http.StatusAccepted, http.MethodDelete, "/v2/app/manifests/"+deleted.digest.String(), nil)
		pusher, layer := c.nodes[1], digest.FromBytes(slow)
		placed := pusher.catalog.LogTime()
		if err := pusher.blobs.Put(t.Context(), layer, int64(len(slow)), bytes.NewReader(slow)); err != nil {
			t.Fatal(err)
		}
		freed := int64(0)
		c.await("the bytes to go", func() error {
			done, err := c.nodes[2].DropUnneeded(t.Context())
			freed += done.Bytes
			for _, n := range c.nodes {
				for d := range deleted.blobs {
					if n.disk.Has(d) || n.disk.Has(layer) {
						return fmt.Errorf("%s still has them: %+v, %v", n.cfg.Name, done, err)
					}
				}
			}
			return err
		})
		if freed < 2<<20 {
			t.Errorf("%d bytes were freed", freed)
		}
		if err := pusher.catalog.LinkBlob(t.Context(), "app", layer, int64(len(slow)), placed); !errors.Is(err, oci.ErrOverdue) {
			t.Errorf("naming bytes that are gone: %v", err)
		}
		c.push(1, "app", "again", deleted)
		for i := range c.nodes {
			c.pull(i, "app", "kept", kept)
			c.pull(i, "app", "again", deleted)
		}
	})
}
