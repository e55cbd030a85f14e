package node

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// What broke pulls through other mirrors, and has no row in TestMirrorTable.

// TestMirrorRanges: clients that read an image lazily ask for its end first. They get that part
// also of a blob that is not here yet.
func TestMirrorRanges(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		for i, row := range []struct {
			span     string
			from, to int
		}{{"bytes=-100", 1<<20 - 100, 1 << 20}, {"bytes=1000-1999", 1000, 2000}, {"bytes=0-0", 0, 1}} {
			body := slices.Repeat([]byte{byte(i), 1, 2, 3}, 1<<18)
			body[row.from] = 7
			blob := s.Blob("app", "application/octet-stream", body)
			a := c.do(0, http.StatusPartialContent, http.MethodGet, asNamed(s.Host, "app")("/blobs/"+blob.Digest.String()), nil, "Range", row.span)
			if want := fmt.Sprintf("bytes %d-%d/%d", row.from, row.to-1, len(body)); a.header.Get("Content-Range") != want || !slices.Equal(a.body, body[row.from:row.to]) {
				t.Errorf("%s: Content-Range %q and %d bytes, want %q", row.span, a.header.Get("Content-Range"), len(a.body), want)
			}
		}
	})
}

// TestMirrorLostFile: a layer that two images share, and whose only copy has gone from the disk, is
// fetched again for either.
func TestMirrorLostFile(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		shared := s.Blob("one", v1.MediaTypeImageLayerGzip, []byte("shared"))
		s.Blob("two", v1.MediaTypeImageLayerGzip, []byte("shared"))
		images := map[string]digest.Digest{"one": artifact(s, "one", v1.MediaTypeImageConfig, shared, "v").Digest, "two": artifact(s, "two", v1.MediaTypeImageConfig, shared, "v").Digest}
		for name, d := range images {
			if err := c.pullMirrored(0, asNamed(s.Host, name), "v", d); err != nil {
				t.Fatal(err)
			}
		}
		for name, d := range images {
			c.nodes[0].Stop()
			if err := os.Remove(c.blobFile(0, shared.Digest)); err != nil {
				t.Fatal(err)
			}
			c.restart(0)
			c.await("the image "+name+" again", func() error { return c.pullMirrored(0, asNamed(s.Host, name), "v", d) })
		}
	})
}

// TestPinOutlivesOutage: the layers of a pinned image cannot be had when it is named. They come once
// the upstream sends them, though neither the pin nor the image changes.
func TestPinOutlivesOutage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		s.Image("app", "amd64", []int{1000}, "v")
		s.Break(registrytest.Fault{Status: http.StatusInternalServerError, On: []string{"blobs"}})
		c.pin(0, admin.Pin{Zone: c.nodes[0].cfg.Zone, Repo: s.Host + "/app", Tag: "v"})
		c.await("more requests than one for each blob", func() error {
			if n := s.Counts().Requests["GET blobs"]; n <= 2 {
				return fmt.Errorf("%d", n)
			}
			return nil
		})
		s.Break(registrytest.Fault{})
		c.await("the image", func() error {
			if got := c.pinStatus(0); !got.Holds || got.Images != 1 {
				return fmt.Errorf("%+v", got)
			}
			return nil
		})
	})
}

// TestMirrorForeignLayers: Windows images have layers that no registry holds. Their clients are told
// so, and look elsewhere; a sync copies the rest.
func TestMirrorForeignLayers(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		foreign := oci.Descriptor{MediaType: "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip", Digest: digest.FromString("base"), Size: 4, URLs: []string{"https://vendor.example/base"}}
		m := v1.Manifest{MediaType: oci.TypeDockerImage, Layers: []oci.Descriptor{foreign, s.Blob("app", v1.MediaTypeImageLayerGzip, []byte("own"))}}
		m.SchemaVersion = 2
		m.Config = s.Blob("app", v1.MediaTypeImageConfig, []byte("{}"))
		body, err := json.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		image := s.Manifest("app", m.MediaType, body, "v")
		c.sync(0, admin.Sync{Repo: s.Host + "/app"})
		if got := c.synced(0, s.Host+"/app"); got.State != admin.SyncCurrent || got.Moved != 1 {
			t.Errorf("status %+v", got)
		}
		path := asNamed(s.Host, "app")
		if err := c.pullMirrored(0, path, "v", image.Digest); err != nil {
			t.Error(err)
		}
		c.do(0, http.StatusNotFound, http.MethodGet, path("/blobs/"+foreign.Digest.String()), nil)
	})
}

// BenchmarkSmallImageBesideLargeDownloads pulls new images of 10 KiB while ten layers of 33 MiB share a
// link of 20 Mbit/s with them. It fails if one takes more than 2 s, so it needs an idle machine.
func BenchmarkSmallImageBesideLargeDownloads(b *testing.B) {
	const anyPort, limit = "127.0.0.1:0", 2 * time.Second
	must := func(err error) {
		b.Helper()
		if err != nil {
			b.Fatal(err)
		}
	}
	await := func(what string, isDone func() bool) {
		for end := time.Now().Add(patience); !isDone(); time.Sleep(5 * time.Millisecond) {
			if time.Now().After(end) {
				b.Fatal("timed out: " + what)
			}
		}
	}
	s, err := registrytest.Start(registrytest.Plain)
	must(err)
	defer s.Close()
	s.Rate(20e6 / 8)
	n, err := Start(b.Context(), Config{Data: b.TempDir(), Listen: anyPort, PeerListen: anyPort, GossipListen: anyPort, Weight: 1, Drain: time.Second, Log: slog.New(slog.DiscardHandler)})
	must(err)
	defer n.Stop()
	await("the node's start", func() bool { return n.Ready() == nil })
	_, err = n.mirror.Add(b.Context(), "", admin.Upstream{Host: s.Host, URL: s.URL}, admin.UpstreamEdit{})
	must(err)

	ctx, cancel := context.WithCancel(b.Context())
	get := func(name, rest string) ([]byte, error) {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+n.Addr()+asNamed(s.Host, name)(rest), nil)
		if err != nil {
			return nil, err
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return nil, err
		}
		defer resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			return nil, fmt.Errorf("%s: %s", rest, resp.Status)
		}
		return io.ReadAll(resp.Body)
	}
	var downloads sync.WaitGroup
	defer downloads.Wait()
	defer cancel()
	zeros := make([]byte, 34<<20)
	for i := range 10 {
		layer := s.Blob("large", v1.MediaTypeImageLayer, zeros[:33<<20+i])
		downloads.Go(func() { _, _ = get("large", "/blobs/"+layer.Digest.String()) }) // ends with ctx
	}
	await("the large downloads", func() bool { c := s.Counts(); return c.Requests["HEAD blobs"] == 10 && c.Requests["GET blobs"] >= 6 })

	var slowest time.Duration
	for i := 0; b.Loop(); i++ {
		s.Image("small", "amd64", []int{10<<10 + i}, fmt.Sprint("v", i))
		began := time.Now()
		body, err := get("small", fmt.Sprint("/manifests/v", i))
		must(err)
		var m v1.Manifest
		must(json.Unmarshal(body, &m))
		for _, blob := range append([]oci.Descriptor{m.Config}, m.Layers...) {
			_, err := get("small", "/blobs/"+blob.Digest.String())
			must(err)
		}
		slowest = max(slowest, time.Since(began))
	}
	b.ReportMetric(slowest.Seconds(), "slowest-s")
	if slowest > limit {
		b.Errorf("the slowest pull took %s; the limit is %s", slowest, limit)
	}
}
