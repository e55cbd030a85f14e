package bundle

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// fixedRoom is a Disk that claims a constant room, and no cache.
type fixedRoom struct {
	Disk
	room int64
}

func (d fixedRoom) Room() (int64, error)             { return d.room, nil }
func (fixedRoom) MeasureCache(context.Context) int64 { return 0 }

// staleCatalog cannot confirm that its replica has what was just stored.
type staleCatalog struct{ Catalog }

func (staleCatalog) Sync(context.Context) error { return oci.ErrUnavailable }

// roomRecorder is an Applier that records the requests for room, and frees nothing.
type roomRecorder struct {
	Applier
	requests []roomRequest
}

type roomRequest struct {
	bytes       int64
	mustSuffice bool
}

func (a *roomRecorder) MakeRoomForImport(_ context.Context, bytes int64, _ []sitelist.Image, mustSuffice bool) error {
	a.requests = append(a.requests, roomRequest{bytes, mustSuffice})
	return nil
}

func TestWhenAnImportMakesRoomOrIsRefused(t *testing.T) {
	t.Parallel()
	const size = 1000
	for name, row := range map[string]struct {
		room                  int64
		isFirst, hasCache     bool
		isStale               bool
		isOfPatterns, isOlder bool
		wantRequests          []roomRequest
		want                  error
	}{
		"it just fits":              {room: size},
		"one byte is lacking":       {room: size - 1, wantRequests: []roomRequest{{1, true}}, want: oci.ErrDiskFull},
		"a mesh with a cache":       {room: size - 1, hasCache: true, wantRequests: []roomRequest{{1, false}}},
		"the first of its patterns": {room: size - 1, isOfPatterns: true, want: oci.ErrDiskFull},
		"a replica that lags":       {room: size, isStale: true, want: oci.ErrUnavailable},
		"it lags, and lacks room":   {room: size - 1, isStale: true, want: oci.ErrUnavailable},
		"an older bundle":           {room: size - 1, isOlder: true, want: oci.ErrDiskFull},
		"the first bundle":          {room: size - 1, isFirst: true, want: oci.ErrDiskFull},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				centre, site := newPair(t, 0)
				export := func(content string) []byte {
					centre.setList(entry("app:stable", centre.push("app", pad(content, size))))
					return centre.export(nil)
				}
				present, added := export("v1"), export("v2")
				if row.isOfPatterns {
					added = centre.exportRequest(admin.BundleRequest{Repos: []string{"app"}})
				}
				if row.isOlder {
					added = present
					image := centre.push("app", pad("v1", size))
					centre.setList(entry("app:stable", image), entry("app:newer", image))
					present = centre.export(nil)
				}
				if !row.isFirst {
					site.importArchive(present, plainly)
				}
				if row.isOlder { // it brings back a lost blob
					_, err := site.store.Remove(digestOf(pad("v1", size)), time.Now().Add(time.Hour))
					site.must(err)
				}
				if row.isStale {
					site.cfg.Catalog = staleCatalog{site.catalog}
				}
				applier := &roomRecorder{Applier: site.cfg.Applier}
				site.cfg.Applier = applier
				site.cfg.Disk = fixedRoom{site.store, row.room}
				site.cfg.Storage = func() (float64, bool) { return 1, row.hasCache }

				_, err := site.Import(t.Context(), bytes.NewReader(added), "", plainly)

				if !errors.Is(err, row.want) || !slices.Equal(applier.requests, row.wantRequests) {
					t.Errorf("the import gives %v after the requests %+v, want %v after %+v", err, applier.requests, row.want, row.wantRequests)
				}
			})
		})
	}
}
