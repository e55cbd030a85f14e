package quota

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
)

// describeImage returns a manifest of 100 bytes, whose layer brings it to size.
func describeImage(mediaType, name string, size int64) oci.Manifest {
	layer := oci.Descriptor{Digest: digest.FromString("layer of " + name), Size: size - 100}
	return oci.Manifest{MediaType: mediaType, Digest: digest.FromString(name), Size: 100, Blobs: []oci.Descriptor{layer}}
}

func (f *fixture) store(repo string, m oci.Manifest) {
	f.t.Helper()
	for _, b := range m.Blobs {
		f.want(f.catalog.LinkBlob(f.t.Context(), repo, b.Digest, b.Size, f.catalog.LogTime()), nil)
	}
	f.want(f.catalog.PutManifest(f.t.Context(), metadata.Put{Repo: repo, Manifest: m, Body: make([]byte, m.Size)}), nil)
}

func TestEachPartCountsToTheByte(t *testing.T) {
	t.Parallel()
	catalogtest.RunWithMediaTypes(t, func(t *testing.T, types catalogtest.MediaTypes) {
		f := newFixture(t)
		const used = 1000
		stored := describeImage(types.Image, "stored", used)
		f.store("app", stored)
		linked := []oci.Descriptor{{Digest: digest.FromString("linked"), Size: 1}}
		f.want(f.catalog.LinkBlob(t.Context(), "app", linked[0].Digest, 700, f.catalog.LogTime()), nil)
		absent := []oci.Descriptor{{Digest: digest.FromString("absent"), Size: 300}}

		for name, row := range map[string]struct {
			manifest oci.Manifest
			growth   int64 // without the manifest itself
		}{
			"a stored layer":          {oci.Manifest{MediaType: types.Image, Blobs: stored.Blobs}, 0},
			"an understated layer":    {oci.Manifest{MediaType: types.Image, Blobs: linked}, 700},
			"an absent layer":         {oci.Manifest{MediaType: types.Image, Blobs: absent}, 300},
			"a negative size":         {oci.Manifest{MediaType: types.Image, Blobs: []oci.Descriptor{absent[0], {Digest: digest.FromString("negative"), Size: -300}}}, 300},
			"a repeated layer":        {oci.Manifest{MediaType: types.Image, Blobs: slices.Repeat(absent, 2)}, 300},
			"an absent foreign layer": {oci.Manifest{MediaType: types.Image, Optional: absent}, 0},
			"a pushed foreign layer":  {oci.Manifest{MediaType: types.Image, Optional: linked}, 700},
			"an absent platform":      {oci.Manifest{MediaType: types.Index, Children: absent}, 0},
			"an index of blobs":       {oci.Manifest{MediaType: types.Index, Children: linked}, 700},
		} {
			m := row.manifest
			m.Digest = digest.FromString(name)
			m.Size = 100
			for excess, want := range []error{nil, oci.ErrDenied} {
				f.setQuota(used+m.Size+row.growth-int64(excess), "another", "app")
				if err := f.CheckManifests(t.Context(), "app", []oci.Manifest{m}, false); !errors.Is(err, want) {
					t.Errorf("%s, %d bytes above the limit: got %v, want %v", name, excess, err, want)
				}
			}
		}

		f.setQuota(used-1, "another", "app")
		f.want(f.CheckManifests(t.Context(), "app", []oci.Manifest{stored}, false), nil)
	})
}

func TestReserveIsAHundredthAndAtLeastAMebibyte(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		for limit, reserve := range map[int64]int64{5000: 1 << 20, 900_000_100: 9_000_001} {
			repo := fmt.Sprint("app", limit)
			f.setQuota(limit, repo)
			fitting := describeImage(oci.TypeImage, repo, limit+reserve)
			larger := describeImage(oci.TypeImage, "larger", limit+reserve+1)
			f.want(f.CheckManifests(t.Context(), repo, []oci.Manifest{fitting}, true), nil)
			f.want(f.CheckManifests(t.Context(), repo, []oci.Manifest{larger}, true), oci.ErrDenied)

			f.store(repo, fitting)
			f.want(f.CheckUpload(t.Context(), repo), oci.ErrDenied)
			f.setQuota(limit+1, repo)
			f.want(f.CheckUpload(t.Context(), repo), nil)
		}
	})
}

func TestPushWaitsOnlyForARivalThatMayTakeItsRoom(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		f := newFixture(t)
		f.setQuota(1000, "team/*")
		f.setQuota(1000, "other")
		succeed := func() error { return nil }
		refuse := func() error { return oci.ErrDenied }

		for name, row := range map[string]struct {
			rival string // a repository that is getting 600 bytes
			size  int64
			want  error
		}{
			"both fit":            {"team/b", 400, nil},
			"only one fits":       {"team/b", 401, context.DeadlineExceeded},
			"under another quota": {"other", 1000, nil},
			"too large by itself": {"other", 1001, oci.ErrDenied},
		} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			err := f.Reserve(ctx, row.rival, []oci.Manifest{describeImage(oci.TypeImage, "rival", 600)}, refuse, func() error {
				return f.Reserve(ctx, "team/a", []oci.Manifest{describeImage(oci.TypeImage, "own", row.size)}, refuse, succeed)
			})
			cancel()
			if !errors.Is(err, row.want) {
				t.Errorf("%s: got %v, want %v", name, err, row.want)
			}
		}
	})
}

func TestDeclaredSizesCannotOverflow(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		f.setQuota(1000, "app")
		huge := []oci.Manifest{describeImage(oci.TypeImage, "a", math.MaxInt64), describeImage(oci.TypeImage, "b", math.MaxInt64)}
		f.want(f.CheckManifests(t.Context(), "app", huge, false), oci.ErrDenied)
	})
}

// A promotion or an undeletion may have many manifests, each with tens of thousands of foreign layers.
func TestManyDeclaredSizesCannotOverflow(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		f.setQuota(1000, "app")
		f.cfg.Catalog = unreadableCatalog{Catalog: f.catalog} // it finds no link, and does so quickly
		image := describeImage(oci.TypeImage, "image", 2000)
		foreign := oci.Descriptor{Digest: digest.FromString("foreign"), Size: math.MaxInt64}
		image.Optional = slices.Repeat([]oci.Descriptor{foreign}, math.MaxInt64/maxDeclaredSize+1)

		if err := f.CheckManifests(t.Context(), "app", []oci.Manifest{image}, false); !errors.Is(err, oci.ErrDenied) {
			t.Errorf("an image of 2000 bytes with %d huge foreign layers gives %v under a quota of 1000, want a refusal", len(image.Optional), err)
		}
	})
}

func TestReservationsCannotOverflow(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		f.setQuota(1000, "app")
		released := make(chan struct{})
		close(released)
		for range math.MaxInt64/maxTotalSize + 2 {
			f.reserved.add(&reservation{repo: "app", bytes: maxTotalSize, released: released})
		}
		refuse := func() error { return oci.ErrDenied }

		err := f.Reserve(t.Context(), "app", nil, refuse, func() error { return nil })

		if !errors.Is(err, oci.ErrDenied) {
			t.Errorf("a commit beside huge reservations gives %v, want the refusal of a second check", err)
		}
	})
}

// hookedSettings calls sync in place of catching up with the leader.
type hookedSettings struct {
	settings.Store
	sync func() error
}

func (s hookedSettings) Sync(context.Context) error { return s.sync() }

func TestOnlyCurrentMetadataRefusesAPush(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		store := f.cfg.Settings
		image := []oci.Manifest{describeImage(oci.TypeImage, "image", 2000)}
		fail := func() error { return oci.ErrUnavailable }
		raiseLimit := func() error {
			f.cfg.Settings = store
			f.setQuota(2000, "app")
			return nil
		}
		loseLinks := func() error {
			f.cfg.Catalog = unreadableCatalog{Catalog: f.catalog, linkErr: io.ErrUnexpectedEOF}
			return nil
		}
		check := func() error { return f.CheckManifests(t.Context(), "app", image, false) }
		reserve := func() error {
			return f.Reserve(t.Context(), "app", image, func() error { return nil }, func() error { return nil })
		}

		for name, row := range map[string]struct {
			limit      int64
			sync, push func() error
			want       error
		}{
			"room, without a leader":      {limit: 2000, sync: fail, push: check},
			"no room, without a leader":   {limit: 1000, sync: fail, push: check, want: oci.ErrUnavailable},
			"a limit that was raised":     {limit: 1000, sync: raiseLimit, push: check},
			"a second check that fails":   {limit: 1000, sync: loseLinks, push: check, want: io.ErrUnexpectedEOF},
			"a commit with room":          {limit: 2000, sync: fail, push: reserve},
			"a commit that may lack room": {limit: 1000, sync: fail, push: reserve, want: oci.ErrUnavailable},
		} {
			f.cfg.Catalog = f.catalog
			f.cfg.Settings = store
			f.setQuota(row.limit, "app")
			f.cfg.Settings = hookedSettings{store, row.sync}

			if err := row.push(); !errors.Is(err, row.want) || f.Refusals() != 0 {
				t.Errorf("%s gives %v after %d refusals, want %v and none", name, err, f.Refusals(), row.want)
			}
		}
	})
}

// unreadableCatalog fails the reads whose errors are set.
type unreadableCatalog struct {
	Catalog
	usersErr, linkErr, spaceErr error
}

func (c unreadableCatalog) NamedBy(string, digest.Digest) ([]digest.Digest, error) {
	return nil, c.usersErr
}

func (c unreadableCatalog) BlobHere(string, digest.Digest) (metadata.Blob, error) {
	return metadata.Blob{}, cmp.Or[error](c.linkErr, oci.ErrBlobUnknown)
}

func (c unreadableCatalog) EachSpace(context.Context, metadata.Scope, func(string) bool, func(string, metadata.Space)) error {
	return c.spaceErr
}

func TestUnreadableUsageAdmitsNoPush(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		f.setQuota(1000, "app")
		image := []oci.Manifest{describeImage(oci.TypeImage, "image", 2000)}
		unreadable := errors.New("unreadable")
		for _, catalog := range []unreadableCatalog{{usersErr: unreadable}, {linkErr: unreadable}, {spaceErr: unreadable}} {
			catalog.Catalog = f.catalog
			f.cfg.Catalog = catalog
			f.want(f.CheckManifests(t.Context(), "app", image, false), unreadable)
		}

		uncounted := New(f.cfg)
		_, err := uncounted.currentQuotas()
		f.want(err, nil)
		f.want(f.catalog.Close(), nil)
		succeed := func() error { return nil }
		for name, s := range map[string]*Service{"the usage": uncounted, "the quotas": New(f.cfg)} {
			checkErr := s.CheckUpload(t.Context(), "app")
			reserveErr := s.Reserve(t.Context(), "app", nil, succeed, succeed)
			if checkErr == nil || reserveErr == nil {
				t.Errorf("without %s, an upload gives %v and a commit %v; want errors", name, checkErr, reserveErr)
			}
		}
	})
}

func TestBlobThatTheMeterCannotLookUpHasNoGrowth(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		f.setQuota(1000, "app")
		all, err := f.currentQuotas()
		f.want(err, nil)
		f.cfg.Catalog = unreadableCatalog{Catalog: f.catalog} // only the meter reads the closed catalog
		f.want(f.catalog.Close(), nil)

		if growth, err := f.measureBlobGrowth(all[0], "app", oci.Descriptor{Digest: digest.FromString("layer")}, false); err == nil {
			t.Errorf("the blob adds %d bytes, want the error of the meter", growth)
		}
	})
}

func TestLayerThatIsOnlyCachedAddsNothingToASecondImage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		image := describeImage(oci.TypeImage, "first", 5000)
		f.store("app", image)
		_, err := f.catalog.UnlinkBlob(t.Context(), "app", image.Blobs[0].Digest)
		f.want(err, nil)
		f.setQuota(2*image.Size, "app")

		image.Digest = digest.FromString("second")
		f.want(f.CheckManifests(t.Context(), "app", []oci.Manifest{image}, false), nil)
	})
}

func TestRefusalGivesOnlyTheSizesThatApply(t *testing.T) {
	var usage admin.QuotaUsage
	usage.Repositories = []string{"app"}
	usage.UsedBytes = 7
	usage.Bytes = 9
	for n, want := range []string{"app uses 7 B of 9 B. Delete images", "app uses 7 B of 9 B, and this image adds 1 B; 1 B are in untagged images. Delete images"} {
		usage.UntaggedBytes = int64(n)
		if got := describeRefusal(usage, int64(n)); !strings.Contains(got, want) {
			t.Errorf("the refusal is %q, want %q", got, want)
		}
	}
}

func TestPushesNearTheLimitTakeTurns(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		f := newFixture(t)
		f.setQuota(1000, "app")
		began := time.Now()
		var pushes sync.WaitGroup
		for _, row := range []struct {
			repo        string
			size        int64
			takes, want time.Duration // of its commit, and until that begins
		}{
			{repo: "app", size: 400, takes: time.Second},
			{repo: "app", size: 400, takes: time.Minute},
			{repo: "unlimited", size: 5000, takes: 2 * time.Second},
			{repo: "app", size: 1000, want: time.Minute},
		} {
			image := describeImage(oci.TypeImage, fmt.Sprint(row), row.size)
			f.want(f.catalog.LinkBlob(t.Context(), row.repo, image.Blobs[0].Digest, image.Blobs[0].Size, f.catalog.LogTime()), nil)
			image.Blobs[0].Size = 1 // the link has the true size
			if row.want > 0 {
				time.Sleep(3 * time.Second) // the first push has ended
			}

			pushes.Go(func() {
				got := time.Duration(-1)
				err := f.Reserve(t.Context(), row.repo, []oci.Manifest{image}, func() error { return nil }, func() error {
					got = time.Since(began).Truncate(time.Second)
					time.Sleep(row.takes)
					return nil
				})
				if got != row.want || err != nil {
					t.Errorf("a push of %d bytes commits after %v, %v; want after %v", row.size, got, err, row.want)
				}
			})
			synctest.Wait()
		}
		pushes.Wait()
	})
}
