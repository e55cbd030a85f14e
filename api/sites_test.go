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
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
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

// heldBlobs opens a blob only when release is closed.
type heldBlobs struct {
	api.Blobs
	release chan struct{}
}

func (b heldBlobs) Open(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	select {
	case <-b.release:
		return b.Blobs.Open(ctx, d)
	case <-ctx.Done():
		return nil, 0, ctx.Err()
	}
}

func TestDownloadOfASiteEndsWithItsRight(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		n, _ := guarded(t)
		_, layer := n.stock(t, "app", "v1")
		secret := sitelist.NewSecret()
		app, err := oci.ParsePattern("app")
		requireSuccess(t, err)

		var isRevoked atomic.Bool
		cfg := n.cfg
		cfg.Auth, err = auth.New(auth.Config{
			Settings: api.Settings(n.catalog), Mesh: func() string { return n.catalog.Cluster().ID }, Cost: 4, Log: cfg.Log,
			LookupSite: func(string) (auth.Site, bool, error) {
				return auth.Site{SecretHash: sitelist.HashSecret(secret), Allow: []oci.Pattern{app}}, !isRevoked.Load(), nil
			},
		})
		requireSuccess(t, err)
		fleet := watchedFleet{changes: make(chan struct{})}
		blobs := heldBlobs{Blobs: cfg.Blobs, release: make(chan struct{})}
		cfg.Fleet = fleet
		cfg.Blobs = blobs
		cfg.MaxSiteDownloads = 1
		h, err := api.New(cfg)
		requireSuccess(t, err)

		site := showPassword(sitelist.Credentials("shop-1", secret)).toHead()
		path := "/v2/app/blobs/" + layer.String()
		statuses := make(chan int, 1)
		go func() { statuses <- ask(h, "GET", path, site, "").status }()
		fleet.changes <- struct{}{}
		synctest.Wait()
		if len(statuses) > 0 {
			t.Fatalf("a change that keeps the site's right has ended its download with %d", <-statuses)
		}

		// The download uses up the limit, which covers neither a HEAD nor an account.
		ask(h, "GET", path, site, "").want(t, 429, nil)
		ask(h, "HEAD", path, site, "").want(t, 200, nil)
		ask(h, "GET", "/v2/app/blobs/"+digest.FromString("absent").String(), as(root), "").want(t, 404, nil)

		isRevoked.Store(true)
		fleet.changes <- struct{}{}
		if got := <-statuses; got == http.StatusOK {
			t.Errorf("the download of a revoked site has ended with %d, want an error", got)
		}

		isRevoked.Store(false)
		close(blobs.release)
		for range 33 { // one more than a site may have at once
			ask(h, "GET", path, site, "").want(t, 200, nil)
		}
	})
}
