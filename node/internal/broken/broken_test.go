package broken

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/internal/census"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// registry is a Service on a real Catalog. The test decides which blobs have copies. Each image has
// a name, and one layer with the digest of that name.
type registry struct {
	*Service
	t       *testing.T
	catalog *metadata.Catalog
	damage  map[digest.Digest]census.Availability
	bodies  map[digest.Digest][]byte
	digests map[string]digest.Digest // of the manifests, by name
}

func newRegistry(t *testing.T, level uint32) *registry {
	r := &registry{t: t, damage: map[digest.Digest]census.Availability{}, bodies: map[digest.Digest][]byte{}, digests: map[string]digest.Digest{}}
	r.catalog = catalogtest.Found(t, func(m *catalogtest.Mesh) { m.Self.Level = level })
	r.Service = &Service{
		Catalog:      r.catalog,
		Settings:     api.Settings(r.catalog),
		CheckBlobs:   r.checkBlobs,
		ReadManifest: func(_ context.Context, d digest.Digest) ([]byte, error) { return r.bodies[d], nil },
		IsMirrored:   func(repo string) bool { return strings.HasPrefix(repo, "docker.io/") },
		IsImmutable:  func(_, tag string) bool { return tag == "fixed" },

		CheckRequirements: func(context.Context, metadata.TagTarget, []metadata.TagTarget, []oci.Manifest, oci.ManifestLoader) error {
			return nil
		},
		ListLostBlocks: func() []admin.LostBlock { return nil },
		IsPinned:       func(repo, _ string) (bool, error) { return repo != "x", nil },
		ListSitePins:   func() ([]recall.SitePin, error) { return nil, nil },
	}
	return r
}

func (r *registry) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *registry) checkBlobs(_ context.Context, ds []digest.Digest) (map[digest.Digest]census.Availability, error) {
	uses, err := r.catalog.BlobUses(ds)
	found := map[digest.Digest]census.Availability{}
	for i, use := range uses {
		found[ds[i]] = r.damage[ds[i]]
		if !use.IsWanted {
			found[ds[i]] = census.Unwanted
		}
	}
	return found, err
}

func descriptor(mediaType string, d digest.Digest) string {
	return fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":1}`, mediaType, d)
}

// put stores a manifest. One whose name begins with "large" has its body in a blob.
func (r *registry) put(repo, name, mediaType, body string, tags []string) {
	r.t.Helper()
	d := digest.FromString(body)
	m, err := oci.ParseManifest(mediaType, d, []byte(body))
	r.must(err)
	p := metadata.Put{Repo: repo, Tags: tags, Manifest: m, Body: []byte(body), Placed: r.catalog.LogTime()}
	if strings.HasPrefix(name, "large") {
		r.bodies[d], p.Body = p.Body, nil
	}
	r.digests[name] = d
	r.must(r.catalog.PutManifest(r.t.Context(), p))
}

func imageBody(layer digest.Digest, more string) string {
	return fmt.Sprintf(`{"schemaVersion":2,"config":%s,"layers":[%s]%s}`,
		descriptor("application/vnd.oci.image.config.v1+json", layer), descriptor("application/vnd.oci.image.layer.v1.tar", layer), more)
}

// pushWith stores an image. more is appended to the fields of its manifest.
func (r *registry) pushWith(repo, name, more string, tags ...string) {
	r.t.Helper()
	r.must(r.catalog.LinkBlob(r.t.Context(), repo, digest.FromString(name), 1, r.catalog.LogTime()))
	r.put(repo, name, oci.TypeImage, imageBody(digest.FromString(name), more), tags)
}

func (r *registry) push(repo, name string, tags ...string) { r.pushWith(repo, name, "", tags...) }

// pushIndex stores an index with a new image for each of children.
func (r *registry) pushIndex(repo, name, tag string, children ...string) {
	var entries []string
	for _, child := range children {
		r.push(repo, child)
		entries = append(entries, descriptor(oci.TypeImage, r.digests[child]))
	}
	r.put(repo, name, oci.TypeIndex, `{"schemaVersion":2,"manifests":[`+strings.Join(entries, ",")+`]}`, []string{tag})
}

func (r *registry) set(a census.Availability, layers ...string) {
	for _, name := range layers {
		r.damage[digest.FromString(name)] = a
	}
}

func (r *registry) nameOf(d digest.Digest) string {
	for name, known := range r.digests {
		if known == d {
			return name
		}
	}
	return "-"
}

// list returns all broken images of repo as sorted text, and the number of pages.
func (r *registry) list(repo string) (rows []string, pages int) {
	r.t.Helper()
	for after := ""; pages == 0 || after != ""; pages++ {
		page, err := r.ListBroken(r.t.Context(), metadata.Scope{}, func(name string) bool { return repo == "" || name == repo }, after)
		r.must(err)
		for _, b := range page.Images {
			rows = append(rows, strings.TrimSpace(fmt.Sprintf("%s:%.7s %s %d+%d %s %s",
				b.Repository, b.Tag, r.nameOf(b.Digest), b.Lost, b.Unavailable, r.nameOf(b.LastComplete), b.Restriction)))
		}
		after = page.Next
	}
	slices.Sort(rows)
	return rows, pages
}

func TestList(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, metadata.FeatureLevel)
		ctx := t.Context()
		check := func(repo string, want ...string) {
			t.Helper()
			if got, _ := r.list(repo); !slices.Equal(got, want) {
				t.Errorf("%s: got %q, want %q", repo, got, want)
			}
		}

		r.push("run", "r0", "latest")
		r.push("run", "r1", "latest", "stable")
		for i := range candidatesPerRound + 2 {
			r.pushWith("run", "r2", fmt.Sprintf(`,"annotations":{"n":"%d"}`, i), "latest")
		}
		r.push("run", "r3", "other")
		r.set(census.Lost, "r2")
		r.set(census.Unavailable, "r3")
		check("run", append(slices.Repeat([]string{"run: - 1+0 -"}, candidatesPerRound+1), "run:latest r2 1+0 r1", "run:other r3 0+1 -")...)

		// An index is broken by one platform, and complete only with all of them.
		r.pushIndex("index", "i1", "latest", "i1a", "i1b")
		r.pushIndex("index", "i2", "latest", "i2a", "i2b")
		r.pushIndex("index", "i3", "latest", "i3a", "i3b")
		r.pushIndex("index", "i4", "latest", "i4a", "i4b")
		_, err := r.catalog.DeleteManifest(ctx, "index", r.digests["i2b"])
		r.must(err)
		_, err = r.catalog.UnlinkBlob(ctx, "index", digest.FromString("i3a"))
		r.must(err)
		r.set(census.Lost, "i4b")
		check("index", "index: i3 1+0 -", "index:latest i4 1+0 i1")

		// A tag that was deleted and pushed anew does not inherit the old one's images.
		r.push("anew", "a1", "latest")
		r.push("anew", "a2", "latest")
		_, err = r.catalog.DeleteTag(ctx, "anew", "latest")
		r.must(err)
		r.push("anew", "a3", "latest")
		r.set(census.Lost, "a3")
		check("anew", "anew:latest a3 1+0 -")

		r.push("large", "large1", "latest")
		r.push("large", "large2", "latest")
		r.damage[r.digests["large2"]] = census.Unavailable
		check("large", "large:latest large2 0+1 large1")

		// A lost signature does not break the image that it signs.
		r.push("signed", "s1", "latest")
		r.pushWith("signed", "referrer", `,"subject":`+descriptor(oci.TypeImage, r.digests["s1"]))
		r.push("signed", "sig", "sha256-"+r.digests["s1"].Encoded()+".sig")
		r.push("signed", "f1", "fixed")
		r.push("docker.io/app", "m1", "latest")
		r.set(census.Lost, "referrer", "sig", "f1", "m1")
		check("signed", "signed: referrer 1+0 -", "signed:fixed f1 1+0 - immutable", "signed:sha256- sig 1+0 - signature")
		check("docker.io/app", "docker.io/app:latest m1 1+0 - mirrored")

		if _, err := r.ListBroken(ctx, metadata.Scope{}, nil, "app@latest"); !errors.Is(err, oci.ErrUnsupported) {
			t.Errorf("a wrong cursor: %v", err)
		}
	})
}

// TestPages: a page is limited by the images that it examines and by those that it lists, and no
// image is skipped or repeated.
func TestPages(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, metadata.FeatureLevel)
		counts := map[string]int{"a": maxPageBroken + 10, "b": maxPageManifests + 10, "c": 3}
		var pushes errgroup.Group
		pushes.SetLimit(200)
		for repo, n := range counts {
			r.must(r.catalog.LinkBlob(t.Context(), repo, digest.FromString(repo), 1, r.catalog.LogTime()))
			for i := range n {
				body := []byte(imageBody(digest.FromString(repo), fmt.Sprintf(`,"annotations":{"n":"%d"}`, i)))
				m, err := oci.ParseManifest(oci.TypeImage, digest.FromBytes(body), body)
				r.must(err)
				pushes.Go(func() error {
					return r.catalog.PutManifest(t.Context(), metadata.Put{Repo: repo, Tags: []string{fmt.Sprint(i)}, Manifest: m, Body: body})
				})
			}
		}
		r.must(pushes.Wait())
		r.set(census.Lost, "a", "c")
		rows, pages := r.list("")
		if n := len(rows); n != counts["a"]+counts["c"] || len(slices.Compact(rows)) != n || pages < 3 {
			t.Errorf("%d rows on %d pages", n, pages)
		}
	})
}

// racingCatalog runs a function between the checks of a rollback and its write.
type racingCatalog struct {
	Catalog
	beforeWrite func()
}

func (c racingCatalog) SetTags(ctx context.Context, targets []metadata.TagTarget) error {
	c.beforeWrite()
	return c.Catalog.SetTags(ctx, targets)
}

func TestRollBack(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, metadata.FeatureLevel)
		signature := "sha256-" + digest.FromString("").Encoded() + ".sig"
		for _, repo := range []string{"app", "docker.io/app"} {
			for _, name := range []string{"large", "good", "worse", "silent", "bad"} {
				r.push(repo, name, "latest", "next", "raced", "fixed", signature)
			}
		}
		r.set(census.Lost, "bad", "worse")
		r.set(census.Unproven, "silent")
		for _, row := range []struct {
			repo, tag, from, to string
			meanwhile, ends     string
			want                error
		}{
			{repo: "app", tag: "latest", from: "bad", to: "worse", ends: "bad", want: oci.ErrConflict},
			{repo: "app", tag: "latest", from: "worse", to: "good", ends: "bad", want: oci.ErrConflict},
			{repo: "app", tag: "latest", from: "silent", to: "good", ends: "bad", want: oci.ErrUnavailable},
			{repo: "app", tag: "latest", from: "good", to: "large", ends: "bad", want: oci.ErrConflict},
			{repo: "app", tag: "latest", from: "bad", to: "good", ends: "good"},
			{repo: "app", tag: "next", from: "bad", to: "large", ends: "large"},
			{repo: "app", tag: "raced", from: "bad", to: "good", meanwhile: "new", ends: "new", want: oci.ErrConflict},
			{repo: "app", tag: "fixed", from: "bad", to: "good", ends: "bad", want: oci.ErrDenied},
			{repo: "app", tag: signature, from: "bad", to: "good", ends: "bad", want: oci.ErrDenied},
			{repo: "docker.io/app", tag: "latest", from: "bad", to: "good", ends: "bad", want: oci.ErrDenied},
		} {
			r.Catalog = racingCatalog{r.catalog, func() {
				if row.meanwhile != "" {
					r.push(row.repo, row.meanwhile, row.tag)
				}
			}}
			err := r.RollBack(metadata.WithActor(t.Context(), "ann"), admin.Rollback{Repository: row.repo, Tag: row.tag, From: r.digests[row.from], To: r.digests[row.to]})
			tag, _ := r.catalog.TagHere(row.repo, row.tag)
			if !errors.Is(err, row.want) || r.nameOf(tag.Digest) != row.ends || (tag.By == "ann") != (err == nil) {
				t.Errorf("%+v: %v; the tag names %s, set by %q", row, err, r.nameOf(tag.Digest), tag.By)
			}
		}
	})
}

// TestRollBackWaitsForUpgrade: an older member would move the tag without comparing it.
func TestRollBackWaitsForUpgrade(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, 6)
		r.push("app", "good", "latest")
		r.push("app", "bad", "latest")
		r.set(census.Lost, "bad")
		err := r.RollBack(t.Context(), admin.Rollback{Repository: "app", Tag: "latest", From: r.digests["bad"], To: r.digests["good"]})
		if rows, _ := r.list(""); !errors.Is(err, oci.ErrUnsupported) || !slices.Equal(rows, []string{"app:latest bad 1+0 good"}) {
			t.Errorf("%v, and the list is %q", err, rows)
		}
	})
}

func TestDeletedParts(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, metadata.FeatureLevel)
		ctx := t.Context()
		deleteManifest := func(name string) {
			_, err := r.catalog.DeleteManifest(ctx, "app", r.digests[name])
			r.must(errors.Join(err, r.OnDeleted(ctx, "app", r.digests[name])))
		}
		check := func(hasProblem bool, records int, want ...string) {
			t.Helper()
			got, _ := r.list("app")
			parts, err := r.loadDeletedParts()
			if problem := r.Problem(ctx); (problem != "") != hasProblem || len(parts) != records || !slices.Equal(got, want) || err != nil {
				t.Fatalf("the status says %q, with the records %v, %v, and the list %q", problem, parts, err, got)
			}
		}

		// Neither an index that was stored with only some platforms nor an untagged one is damage.
		absent := descriptor(oci.TypeImage, digest.FromString("absent"))
		r.push("app", "present")
		present := descriptor(oci.TypeImage, r.digests["present"])
		r.put("app", "sparse", oci.TypeIndex, `{"schemaVersion":2,"manifests":[`+absent+","+present+`]}`, []string{"sparse"})
		r.pushIndex("app", "i1", "latest", "i1a", "i1b")
		r.pushIndex("app", "i2", "latest", "i2a", "i2b")
		r.pushIndex("app", "i3", "latest", "i3a", "i3b")
		deleteManifest("i1a")
		check(false, 0)

		deleteManifest("i3b")
		check(true, 1, "app:latest i3 1+0 i2")
		r.push("app", "i3b")
		check(false, 1)

		_, err := r.catalog.UnlinkBlob(ctx, "app", digest.FromString("i3a"))
		r.must(errors.Join(err, r.OnDeleted(ctx, "app", digest.FromString("i3a"))))
		check(true, 1, "app:latest i3 1+0 i2")
		r.push("app", "other", "latest")
		check(false, 1, "app: i3 1+0 -")
	})
}
