package api_test

import (
	"context"
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// watchedFleet reports a change of the site shop-1 for each value that is sent on changes.
type watchedFleet struct {
	fakeRightsFleet
	changes chan struct{}
}

func (f watchedFleet) WatchSite(site string) <-chan struct{} {
	if site != "shop-1" {
		return nil
	}
	return f.changes
}

// heldBlobs opens a blob only when release is closed, or its request has ended.
type heldBlobs struct {
	api.Blobs
	release chan struct{}
}

func (b heldBlobs) OpenFor(ctx context.Context, d digest.Digest, _ oci.Read) (io.ReadSeekCloser, int64, error) {
	return b.Open(ctx, d)
}

func (b heldBlobs) Open(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	select {
	case <-b.release:
	case <-ctx.Done():
	}

	// Like a file that is being sent, the content takes no notice of the context.
	return b.Blobs.Open(context.WithoutCancel(ctx), d)
}

// admitSite returns the configuration of n with the site shop-1, which may pull app unless it is revoked, and its login.
func (n *node) admitSite(t *testing.T, isRevoked *atomic.Bool) (api.Config, head) {
	secret := sitelist.NewSecret()
	app, err := oci.ParsePattern("app")
	requireSuccess(t, err)

	cfg := n.cfg
	cfg.Auth, err = auth.New(auth.Config{
		Settings: api.Settings(n.catalog), Mesh: func() string { return n.catalog.Cluster().ID }, Cost: 4, Log: cfg.Log,
		LookupSite: func(string) (auth.Site, bool, error) {
			return auth.Site{SecretHash: sitelist.HashSecret(secret), Allow: []oci.Pattern{app}}, !isRevoked.Load(), nil
		},
	})
	requireSuccess(t, err)
	return cfg, showPassword(sitelist.Credentials("shop-1", secret)).toHead()
}

func TestDownloadOfASiteEndsWithItsRight(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		n, _ := guarded(t)
		_, layer := n.stock(t, "app", "v1")
		var isRevoked atomic.Bool
		cfg, site := n.admitSite(t, &isRevoked)
		fleet := watchedFleet{changes: make(chan struct{})}
		blobs := heldBlobs{Blobs: cfg.Blobs, release: make(chan struct{})}
		cfg.Fleet = fleet
		cfg.Blobs = blobs
		cfg.MaxSiteDownloads = 1
		h, err := api.New(cfg)
		requireSuccess(t, err)

		path := "/v2/app/blobs/" + layer.String()
		server := simnet.Of(t).StartServer(h)
		defer server.Close()
		request, err := http.NewRequestWithContext(t.Context(), "GET", server.URL+path, nil)
		requireSuccess(t, err)
		request.Header.Set("Authorization", site["Authorization"])

		ended := make(chan error, 1)
		go func() {
			resp, err := n.client.Do(request)
			if err == nil {
				defer resp.Body.Close()
				_, err = io.ReadAll(resp.Body)
			}
			ended <- err
		}()
		fleet.changes <- struct{}{}
		synctest.Wait()
		if len(ended) > 0 {
			t.Fatalf("a change that keeps the site's right has ended its download with %v", <-ended)
		}

		// The download uses up the limit, which covers neither a HEAD nor an account.
		ask(h, "GET", path, site, "").want(t, 429, nil)
		ask(h, "HEAD", path, site, "").want(t, 200, nil)
		ask(h, "GET", "/v2/app/blobs/"+digest.FromString("absent").String(), as(root), "").want(t, 404, nil)

		isRevoked.Store(true)
		fleet.changes <- struct{}{}
		if err := <-ended; err == nil {
			t.Error("the download of a revoked site is complete, want it cut off")
		}
		synctest.Wait()

		isRevoked.Store(false)
		close(blobs.release)
		for range 33 { // one more than a site may have at once
			ask(h, "GET", path, site, "").want(t, 200, nil)
		}
	})
}

// stalledFleet returns from WatchSite only when release is closed. It closes watching first.
type stalledFleet struct {
	fakeRightsFleet
	watching, release chan struct{}
}

func (f stalledFleet) WatchSite(string) <-chan struct{} {
	close(f.watching)
	<-f.release
	return nil
}

// The watcher may abort the response, which must not happen once the server has reused it.
func TestDownloadOfASiteWaitsForItsWatcher(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		n, _ := guarded(t)
		_, layer := n.stock(t, "app", "v1")
		cfg, site := n.admitSite(t, new(atomic.Bool))
		fleet := stalledFleet{watching: make(chan struct{}), release: make(chan struct{})}
		cfg.Fleet = fleet
		cfg.Blobs = heldBlobs{Blobs: cfg.Blobs, release: fleet.watching}
		h, err := api.New(cfg)
		requireSuccess(t, err)

		answered := make(chan reply, 1)
		go func() { answered <- ask(h, "GET", "/v2/app/blobs/"+layer.String(), site, "") }()
		<-fleet.watching
		synctest.Wait()

		if len(answered) > 0 {
			t.Error("the handler has returned while its watcher runs, want it to wait")
		}
		close(fleet.release)
		(<-answered).want(t, 200, nil)
	})
}
