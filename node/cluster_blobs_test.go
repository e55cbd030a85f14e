package node

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// heal runs passes at nodes until check is content.
func (c *cluster) heal(what string, nodes []int, check func() error) {
	c.t.Helper()
	c.await(what, func() error {
		for _, i := range nodes {
			c.nodes[i].expireAndReconcile(c.t.Context())
		}
		return check()
	})
}

// owners returns the nodes that should hold d, as node at sees it.
func (c *cluster) owners(at int, d digest.Digest) (owners []int) {
	for _, o := range c.nodes[at].members.Ring().Owners(d) {
		owners = append(owners, slices.IndexFunc(c.nodes, func(n *Node) bool { return n.id() == o.ID }))
	}
	slices.Sort(owners)
	return owners
}

// holders returns which of nodes hold d.
func (c *cluster) holders(d digest.Digest, nodes []int) (holders []int) {
	for _, i := range nodes {
		if c.nodes[i].disk.Has(d) {
			holders = append(holders, i)
		}
	}
	return holders
}

// placed returns a check that the owners of every blob hold it, and of nodes
// nobody else does, where exact is set.
func (c *cluster) placed(nodes []int, images map[string]image, exact bool) func() error {
	return func() error {
		for _, img := range images {
			for d := range img.blobs {
				owners, holders := c.owners(nodes[0], d), c.holders(d, nodes)
				lacking := slices.ContainsFunc(owners, func(i int) bool { return !slices.Contains(holders, i) })
				if lacking || (exact && len(holders) > len(owners)) {
					return fmt.Errorf("%s is held by %v and owned by %v", d, holders, owners)
				}
			}
		}
		return nil
	}
}

// pushMany pushes n images of this size to repositories of their own, through
// the nodes in turn.
func (c *cluster) pushMany(n, size int, through ...int) map[string]image {
	c.t.Helper()
	images := map[string]image{}
	for k := range n {
		repo := fmt.Sprintf("app%d", k)
		images[repo] = newImage(size + k)
		c.push(through[k%len(through)], repo, "v1", images[repo])
	}
	return images
}

func (c *cluster) pullMany(images map[string]image, through ...int) {
	c.t.Helper()
	for repo, img := range images {
		for _, i := range through {
			c.pull(i, repo, "v1", img)
		}
	}
}

// blobFile is where node i keeps d.
func (c *cluster) blobFile(i int, d digest.Digest) string {
	return filepath.Join(c.cfgs[i].Data, "blobs", string(d.Algorithm()), d.Encoded()[:2], d.Encoded())
}

// layer returns the larger blob of img.
func (img image) layer() (layer digest.Digest) {
	for d, b := range img.blobs {
		if layer == "" || len(b) > len(img.blobs[layer]) {
			layer = d
		}
	}
	return layer
}

func random(n int) ([]byte, digest.Digest) {
	b := make([]byte, n)
	rand.Read(b)
	return b, digest.FromBytes(b)
}

// corruptAndScrub damages node i's copy of d, and lets the node find that.
func (c *cluster) corruptAndScrub(i int, d digest.Digest) {
	c.t.Helper()
	path := c.blobFile(i, d)
	if err := errors.Join(os.Remove(path), os.WriteFile(path, []byte("damaged"), 0o600)); err != nil {
		c.t.Fatal(err)
	}
	_ = c.nodes[i].disk.Check(c.t.Context(), d) // reports the damage
}

// pushBlob pushes a blob that no manifest names.
func (c *cluster) pushBlob(i int, repo string, size int) digest.Digest {
	c.t.Helper()
	b, d := random(size)
	c.do(i, http.StatusCreated, http.MethodPost, "/v2/"+repo+"/blobs/uploads/?digest="+d.String(), b)
	return d
}

// putManifest puts a manifest under its digest alone, and returns that.
func (c *cluster) putManifest(i int, repo, mediaType, body string) digest.Digest {
	c.t.Helper()
	d := digest.FromString(body)
	c.do(i, http.StatusCreated, http.MethodPut, "/v2/"+repo+"/manifests/"+d.String(), []byte(body), "Content-Type", mediaType)
	return d
}

// largest returns the largest blob of img.
func (img image) largest() (layer digest.Digest) {
	for d, b := range img.blobs {
		if len(b) > len(img.blobs[layer]) {
			layer = d
		}
	}
	return layer
}

// awaitCopies waits until d has so many copies.
func (c *cluster) awaitCopies(d digest.Digest, want int) {
	c.t.Helper()
	c.await(fmt.Sprintf("%d copies of %s", want, d), func() error {
		if at := c.holders(d, c.others()); len(at) != want {
			return fmt.Errorf("held by %v", at)
		}
		return nil
	})
}

// parts returns the blobs of an image of a fake registry.
func (c *cluster) parts(i int, path func(string) string, d digest.Digest) (all []oci.Descriptor) {
	c.t.Helper()
	a := c.do(i, http.StatusOK, http.MethodGet, path("/manifests/"+d.String()), nil)
	m, err := oci.ParseManifest(a.header.Get("Content-Type"), d, a.body)
	if err != nil {
		c.t.Fatal(err)
	}
	return m.Blobs
}

// where asks node i who holds an image.
func (c *cluster) where(i int, repo, ref string, header ...string) (w admin.Whereabouts) {
	c.t.Helper()
	a := c.do(i, http.StatusOK, http.MethodGet, "/flotilla/v1/where?repo="+repo+"&ref="+ref, nil, header...)
	if err := json.Unmarshal(a.body, &w); err != nil {
		c.t.Fatal(err)
	}
	return w
}
