package release

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/broken"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/internal/census"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
)

// fixture is a centre on a real Raft log, whose sites switch the tags stable of its repositories together.
type fixture struct {
	testing.TB
	Service
	catalog *metadata.Catalog
	centre  *fleet.Centre
	repos   int
	blocks  atomic.Pointer[block.Set] // those that the centre knows
}

func newFixture(t testing.TB, repos int) *fixture {
	f := &fixture{TB: t, centre: fleet.New(), repos: repos}
	f.blocks.Store(&block.Set{})
	f.catalog = catalogtest.Found(t, func(m *catalogtest.Mesh) {
		m.Config.OnTags = f.centre.OnTags
		m.Config.OnSites = f.centre.OnSites
	})
	f.centre.Connect(fleet.Config{
		ID: catalogtest.NodeID, Catalog: f.catalog, Settings: api.Settings(f.catalog), Log: slog.New(slog.DiscardHandler),
		Alive: func() []string { return nil }, SummaryInterval: time.Hour,
		LoadBlocks: func() (block.Set, error) { return *f.blocks.Load(), nil },
		PatternResolver: func(settings.Reader) (func(string) (string, bool), error) {
			return func(pattern string) (string, bool) { return pattern, false }, nil
		},
	})
	inspector := &broken.Service{
		Catalog: f.catalog, Settings: api.Settings(f.catalog), IsMirrored: func(string) bool { return false },
		CheckBlobs: func(context.Context, []digest.Digest) (map[digest.Digest]census.Availability, error) { return nil, nil },
	}
	f.Service = Service{Catalog: f.catalog, ClassifySites: f.centre.ClassifySites, InspectImages: inspector.InspectImages}
	var tasks sync.WaitGroup
	tasks.Go(func() { f.centre.Run(t.Context()) })
	t.Cleanup(tasks.Wait)
	_, err := f.centre.AddPin(t.Context(), "root", admin.SitePin{Site: "*", Repo: "pos/**", Tag: "stable", Together: true}, admin.SitePinEdit{})
	f.must(err)
	return f
}

func (f *fixture) must(err error) {
	if err != nil {
		f.Helper()
		f.Fatal(err)
	}
}

// inParallel calls fn for 0 to n-1, so that many commits share a write of the log.
func (f *fixture) inParallel(n int, fn func(i int) error) {
	var tasks errgroup.Group
	tasks.SetLimit(64)
	for i := range n {
		tasks.Go(func() error { return fn(i) })
	}
	f.must(tasks.Wait())
}

// release gives each repository a new version, and releases them with one batch.
func (f *fixture) release(version int) {
	ctx := metadata.WithActor(f.Context(), "ci")
	targets := make([]metadata.TagTarget, f.repos)
	f.inParallel(f.repos, func(i int) error {
		body := fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"manifests":[],"annotations":{"name":"%d-%d"}}`, oci.TypeIndex, i, version)
		m, err := oci.ParseManifest(oci.TypeIndex, digest.FromBytes(body), body)
		targets[i] = metadata.TagTarget{Repo: fmt.Sprint("pos/app", i), Tag: "stable", Digest: m.Digest}
		return cmp.Or(err, f.catalog.PutManifest(ctx, metadata.Put{Repo: targets[i].Repo, Tags: []string{fmt.Sprint("v", version)}, Manifest: m, Body: body}))
	})
	f.must(f.catalog.SetTags(ctx, targets))
}

// addSites adds n sites that report the current release, and then fall silent.
func (f *fixture) addSites(prefix string, n int, allow string) {
	f.inParallel(n, func(i int) error {
		name := fmt.Sprint(prefix, "-", i)
		token, err := f.centre.AddSite(f.Context(), "root", admin.NewSite{Name: name, SiteEdit: admin.SiteEdit{Allow: []string{allow}}})
		if err != nil {
			return err
		}
		_, enrolErr := f.centre.Enrol(f.Context(), sitelist.EnrolRequest{Token: token.Token, Name: name, MeshID: name, SecretHash: sitelist.HashSecret(name)})
		list, err := f.centre.ListForSite(f.Context(), name)
		return cmp.Or(enrolErr, err, f.centre.RecordReport(name, sitelist.Report{Instance: "first", Current: list.Hash, Complete: list.Hash}))
	})
}

// listAll returns the releases of all pages.
func (f *fixture) listAll(pageSize int) (all []admin.Release) {
	for query := (admin.ReleaseQuery{Repository: "pos/**", Tag: "stable", Limit: pageSize}); ; {
		list, err := f.ListReleases(f.Context(), newAuditor(), query)
		f.must(cmp.Or(err, json.NewEncoder(io.Discard).Encode(list)))
		all = append(all, list.Groups[0].Releases...)
		query.Before = list.Groups[0].Next
		if query.Before == "" {
			return all
		}
	}
}

func TestPagesHaveEachReleaseAndEachSiteOnce(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t, 2)
		for version := 1; version <= 3; version++ {
			f.release(version)
			f.addSites(fmt.Sprint("shop", version), version, "pos/**")
		}
		f.addSites("kiosk", 4, "pos/app1")
		f.addSites("office", 1, "other")
		f.release(4)
		for _, pageSize := range []int{1, 3, 4} {
			var rows []string
			for _, r := range f.listAll(pageSize) {
				rows = append(rows, fmt.Sprint(r.Account, " ", r.Images[0].Label(), " ", r.Serving))
			}
			if got := strings.Join(rows, "; "); got != "ci v4 0; ci v3 7; ci v2 2 (shop2-0, shop2-1); ci v1 1 (shop1-0)" {
				t.Errorf("in pages of %d: %s", pageSize, got)
			}
		}
	})
}

// BenchmarkListing lists 1,000 releases of 20 images. Its 10,000 sites are spread over the last five. The goal is 1 s. The
// images have no blobs, so the question to the members about these is not measured.
func BenchmarkListing(b *testing.B) {
	const releases, sites, spread = 1000, 10_000, 5
	f := newFixture(b, 20)
	for version := range releases {
		f.release(version)
		if version >= releases-spread {
			f.addSites(fmt.Sprint("shop", version), sites/spread, "pos/**")
		}
	}
	b.Run("first page", func(b *testing.B) {
		for b.Loop() {
			list, err := f.ListReleases(b.Context(), newAuditor(), admin.ReleaseQuery{})
			if err != nil || list.Groups[0].Releases[spread-1].Serving.Count != sites/spread {
				b.Fatal(list, err)
			}
		}
	})
	b.Run("all pages", func(b *testing.B) {
		for b.Loop() {
			if all := f.listAll(releases); len(all) != releases {
				b.Fatal(len(all))
			}
		}
	})
}
