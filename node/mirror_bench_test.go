package node

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"sync"
	"testing"
	"time"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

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
	_, err = n.AddUpstream(b.Context(), "", Upstream{Host: s.Host, URL: s.URL})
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
