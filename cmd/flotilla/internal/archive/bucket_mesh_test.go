package archive

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/internal/test/fakes3"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node"
)

// startMesh starts nodes in simulated time, and returns a client of the last one.
func startMesh(t *testing.T, name string, size int) *client.Client {
	dir := t.TempDir()
	secret := filepath.Join(dir, "0", "mesh.secret")
	var last *node.Node
	for i := range size {
		cfg := newNodeConfig(t, fmt.Sprint(name, i), filepath.Join(dir, fmt.Sprint(i)))
		if last != nil {
			cfg.Join = []string{last.GossipAddr()}
			cfg.SecretFile = secret
		}
		last = must(node.Start(t.Context(), cfg))
		t.Cleanup(last.Stop)
		must(0, last.AwaitReady(t.Context()))
	}
	return newOperatorClient(t, last, secret)
}

func newNodeConfig(t *testing.T, name, data string) node.Config {
	return node.Config{
		Name: name, Data: data, Weight: 1, Drain: time.Second,
		Listen: "127.0.0.1:0", PeerListen: "127.0.0.1:0", GossipListen: "127.0.0.1:0",
		Network: network.New(simnet.Of(t).Host(name)), Log: slog.New(slog.DiscardHandler),
	}
}

func newOperatorClient(t *testing.T, n *node.Node, secret string) *client.Client {
	token := func() (string, error) { return node.OperatorToken(secret, time.Now()) }
	// Reports of progress wait for a sync.Mutex while the client does not read, which would stop the simulated clock.
	withoutReports := transportFunc(func(r *http.Request) (*http.Response, error) {
		r.Header.Del(progress.RequestHeader)
		return simnet.Of(t).Client().Do(r)
	})
	return client.New(client.Config{Server: "http://" + n.Addr(), HTTPClient: &http.Client{Transport: withoutReports}, Token: token})
}

// TestNodesOutlastAnOutageOfTheBucket has outages that are longer than a node waits, in the middle of large objects.
func TestNodesOutlastAnOutageOfTheBucket(t *testing.T) {
	if testing.Short() {
		t.Skip("runs a mesh")
	}
	const length = 70 * time.Second
	setAWSVariables(t, "AWS_ACCESS_KEY_ID=key", "AWS_SECRET_ACCESS_KEY=secret")
	simnet.RunSimulated(t, func(t *testing.T) { // the outages would take minutes
		ctx := t.Context()
		from := startMesh(t, "from", 1)
		layer := strings.Repeat(rand.Text(), (transferMemory+2*minPartSize)/26)
		must(0, from.RestoreBlob(ctx, "app", digest.FromString(layer), strings.NewReader(layer)))
		manifest := fmt.Sprintf(`{"schemaVersion":2,"config":{"mediaType":"application/vnd.example","digest":%q,"size":%d},"layers":[],"annotations":{"pad":%q}}`,
			digest.FromString(layer), len(layer), strings.Repeat(rand.Text(), 8000))
		must(0, from.RestoreManifest(ctx, "app", client.RestoredManifest{Digest: digest.FromString(manifest), MediaType: oci.TypeImage, Body: []byte(manifest), Tag: "v1"}))

		o := &outage{s3: &fakeS3{fakes3.New()}, fail: slowDown, after: -1}
		var breaksDownloads atomic.Bool
		store := openBucket("", func(r *http.Request) (*http.Response, error) {
			resp, err := o.send(r)
			if r.Method == http.MethodPost && r.URL.Query().Has("uploads") {
				o.schedule(0, length)
			}
			if breaksDownloads.Load() && resp.StatusCode == http.StatusOK && resp.ContentLength > 2*flushSize {
				resp.Body = io.NopCloser(io.MultiReader(io.LimitReader(resp.Body, resp.ContentLength/2), iotest.ErrReader(errCut)))
				o.schedule(0, length)
			}
			return resp, err
		})
		began := time.Now()
		d := lockTestDirectory(t, store)
		must(d.Add(ctx, func(ctx context.Context, known io.Reader) (io.ReadCloser, error) {
			return from.BackupUnconfirmed(ctx, true, known)
		}, began))
		must(0, d.Unlock(ctx))

		snapshot := must(OpenSnapshot(ctx, store, ""))
		inUse := startMesh(t, "used", 1)
		plans, _, err := PlanRepositories(ctx, inUse, snapshot, must(NewSelection([]string{"app"}, nil)), false)
		must(0, err)
		breaksDownloads.Store(true)
		must(0, ApplyPlans(ctx, plans[:1], func(int) {}))

		empty := startMesh(t, "empty", 2)
		must(0, SendSteadily(ctx, snapshot.WriteArchive, func(stream io.Reader) error {
			_, err := empty.Restore(ctx, stream)
			return err
		}))
		for _, mesh := range []*client.Client{inUse, empty} {
			must(0, mesh.RelinkBlob(ctx, "app", digest.FromString(layer)))
			if tags := must(mesh.ExistingTags(ctx, "app")); len(tags) != 1 {
				t.Errorf("the tags are %v", tags)
			}
		}
		if took := time.Since(began); took < 4*length {
			t.Errorf("four outages took %v", took)
		}
	})
}
