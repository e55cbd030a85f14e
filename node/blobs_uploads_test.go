package node

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// Behind a round-robin balancer, the node that gets a blob's bytes keeps them instead of forwarding them.
func TestUploadMovesToItsBytes(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		c.awaitUp()
		location := func(a answer) string {
			u, err := url.Parse(a.header.Get("Location"))
			if err != nil {
				t.Fatal(err)
			}
			return u.RequestURI()
		}
		begin := func() string {
			return location(c.do(0, http.StatusAccepted, http.MethodPost, "/v2/app/blobs/uploads/", nil))
		}

		content := bytes.Repeat([]byte("put"), 400_000)
		c.do(1, http.StatusCreated, http.MethodPut, begin()+"?digest="+digest.FromBytes(content).String(), content)

		content = bytes.Repeat([]byte("patch"), 300_000)
		first := begin()
		next := location(c.do(1, http.StatusAccepted, http.MethodPatch, first, content))
		if s := c.nodes[1].blobs.Stats(); s.UploadsAdopted != 2 || s.UploadsForwarded != 0 {
			t.Errorf("%d uploads were adopted and %d requests forwarded", s.UploadsAdopted, s.UploadsForwarded)
		}
		if got := c.do(0, http.StatusNoContent, http.MethodGet, first, nil).header.Get("Range"); got != "0-1499999" {
			t.Errorf("the first location reports the range %s", got)
		}
		d := digest.FromBytes(content).String()
		c.do(0, http.StatusCreated, http.MethodPut, next+"?digest="+d, nil)
		if got := c.do(0, http.StatusOK, http.MethodGet, "/v2/app/blobs/"+d, nil); !bytes.Equal(got.body, content) {
			t.Error("the blob has other bytes")
		}
	})
}

func TestUploadsAtASmallNode(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		small := c.add(func(cfg *Config) { cfg.Weight, cfg.Capacity = 0, "1MiB" })
		c.awaitUp()
		begin := func() string {
			return c.do(1, http.StatusAccepted, http.MethodPost, "/v2/app/blobs/uploads/", nil).header.Get("Location")
		}

		// What cannot fit moves to the owner, whichever node gets the bytes.
		for i, push := range []func(query string, content []byte){
			func(q string, b []byte) { c.do(1, http.StatusCreated, http.MethodPut, begin()+q, b) },
			func(q string, b []byte) { c.do(0, http.StatusCreated, http.MethodPut, begin()+q, b) },
			func(q string, b []byte) { c.do(1, http.StatusCreated, http.MethodPost, "/v2/app/blobs/uploads/"+q, b) },
			func(q string, b []byte) {
				next := c.do(1, http.StatusAccepted, http.MethodPatch, begin(), b).header.Get("Location")
				c.do(1, http.StatusCreated, http.MethodPut, next+q, nil)
			},
		} {
			content := bytes.Repeat([]byte{byte(i)}, 1<<20)
			push("?digest="+digest.FromBytes(content).String(), content)
			if written := small.disk.Stats().BytesWritten; written > 0 || !c.nodes[0].disk.Has(digest.FromBytes(content)) {
				t.Fatalf("push %d did not move to the owner; the small node wrote %d bytes", i, written)
			}
		}

		// A cut upload shows at the other node, which can delete it.
		conn, err := simnet.Of(t).DialContext(t.Context(), "tcp", small.Addr())
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(conn, "PATCH %s HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\nhalf", begin())
		_ = conn.Close()
		c.await("the idle upload is in the status", func() error {
			if body := c.do(0, http.StatusOK, http.MethodGet, "/flotilla/v1/status", nil).body; !bytes.Contains(body, []byte(`"idleUploadBytes":4`)) {
				return fmt.Errorf("status %s", body)
			}
			return nil
		})
		var space admin.SpaceList
		if err := json.Unmarshal(c.do(0, http.StatusOK, http.MethodGet, "/flotilla/v1/space", nil).body, &space); err != nil || space.IdleUploadBytes != 4 {
			t.Errorf("space %+v, %v", space, err)
		}
		if g, err := c.nodes[0].Garbage(t.Context(), 0); err != nil || g.IdleUploadBytes != 4 {
			t.Errorf("garbage %+v, %v", g, err)
		}
		if freed, err := c.nodes[0].purgeBlobsOnMember(t.Context(), small.id()); err != nil || freed != 4 {
			t.Errorf("a purge freed %d bytes, %v", freed, err)
		}
	})
}

func TestConcurrentPushesFillAQuotaExactly(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.applyDocument(`quotas: [{repositories: ["team/*"], bytes: 100KiB}]`)
		images := map[string]image{}
		for i := range 12 {
			path := fmt.Sprint("/v2/team/app", i)
			images[path] = newImage(40 << 10)
			for d, blob := range images[path].blobs {
				c.do(0, http.StatusCreated, http.MethodPost, path+"/blobs/uploads/?digest="+d.String(), blob)
			}
		}
		var accepted atomic.Int32
		var pushes sync.WaitGroup
		for path, img := range images {
			pushes.Go(func() {
				if a, err := c.try(0, http.MethodPut, path+"/manifests/v1", img.manifest, "Content-Type", v1.MediaTypeImageManifest); a.status == http.StatusCreated {
					accepted.Add(1)
				} else if a.status != http.StatusForbidden {
					t.Errorf("%d %s, %v", a.status, a.body, err)
				}
			})
		}
		pushes.Wait()
		if accepted.Load() != 2 {
			t.Errorf("%d images were accepted, and 2 fit", accepted.Load())
		}
	})
}
