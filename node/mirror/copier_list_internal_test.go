package mirror

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

func TestAListedImageNeedsPermanentLinksForItsPlatforms(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "images", func(m *loneMirror) {
		// The configs s and b state a platform. The link of s is permanent, and that of b provisional.
		m.disk.contents[digest.FromString("s")] = `{"os":"linux","architecture":"arm64"}`
		single := m.store(mirroredRepo, "s")
		m.check(m.catalog.MakeLinkPermanent(m.t.Context(), mirroredRepo, digest.FromString("s")))
		m.disk.contents[digest.FromString("b")] = m.disk.contents[digest.FromString("s")]
		provisional := m.store(mirroredRepo, "b")
		index := m.storeIndex("linux/arm64=s linux/amd64=b linux/s390x=z")
		foreign := describeBlob("f")
		foreign.MediaType = "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip"
		foreign.URLs = []string{"https://vendor.example/f"}
		fields := map[string]any{"config": describeBlob("s"), "layers": []oci.Descriptor{foreign}}
		withForeignLayer := m.putManifest(mirroredRepo, m.encodeManifest(oci.TypeImage, fields))

		type counts struct {
			manifests, absent, unlinked, foreign int
			lacksImage, isPlatformUnknown        bool
		}
		for name, row := range map[string]struct {
			root      digest.Digest
			platforms string
			want      counts
			wantErr   error
		}{
			"a linked image":               {root: single, want: counts{manifests: 1}},
			"an image for the platform":    {root: single, platforms: "linux/arm64", want: counts{manifests: 1}},
			"an image for another one":     {root: single, platforms: "linux/amd64", wantErr: oci.ErrManifestUnknown},
			"a provisional link":           {root: provisional, want: counts{manifests: 1, unlinked: 1}},
			"a config that is not linked":  {root: provisional, platforms: "linux/amd64", want: counts{manifests: 1, unlinked: 1, isPlatformUnknown: true}},
			"a foreign layer":              {root: withForeignLayer, want: counts{manifests: 1, foreign: 1}},
			"all platforms of an index":    {root: index, want: counts{manifests: 3, absent: 1, unlinked: 1}},
			"its linked platform":          {root: index, platforms: "linux/arm64", want: counts{manifests: 2}},
			"its absent platform":          {root: index, platforms: "linux/s390x", want: counts{manifests: 1, absent: 1, lacksImage: true}},
			"a platform that it never had": {root: index, platforms: "linux/386", wantErr: oci.ErrManifestUnknown},
		} {
			diff, err := m.MeshCopier().Diff(m.t.Context(), mirroredRepo, row.root, parsePlatforms(row.platforms))

			got := counts{len(diff.Manifests), len(diff.Absent), len(diff.Unlinked), len(diff.Foreign), !diff.HasImage, diff.IsPlatformUnknown}
			if !errors.Is(err, row.wantErr) || (err == nil && got != row.want) {
				m.t.Errorf("%s: the difference is %+v, %v; want %+v, %v", name, got, err, row.want, row.wantErr)
			}
		}

		c := m.newLocalCopier(mirroredRepo)
		c.storeManifest = func(context.Context, oci.Visit) error { return oci.ErrUnavailable }
		if _, err := c.diffListed(m.t.Context(), single, parsePlatforms("linux/arm64")); !errors.Is(err, oci.ErrUnavailable) {
			m.t.Errorf("with a manifest that cannot be stored, the comparison returns %v; want the failure", err)
		}

		m.Catalog = unreadableManifests{m.Catalog, single, oci.ErrUnavailable}
		if _, err := m.MeshCopier().Diff(m.t.Context(), mirroredRepo, index, nil); !errors.Is(err, oci.ErrUnavailable) {
			m.t.Errorf("with an unreadable image, the comparison returns %v; want the failure", err)
		}
	})
}

// failingAdoption cannot give the owners of d their copies.
type failingAdoption struct {
	Blobs
	d digest.Digest
}

func (b failingAdoption) Adopt(_ context.Context, d digest.Digest) error {
	if d == b.d {
		return oci.ErrUnavailable
	}
	return nil
}

func TestAnImportedBlobIsLinkedOnlyWithItsSizeAndItsCopies(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "blobs", func(m *loneMirror) {
		m.disk.failures[digest.FromString("absent")] = oci.ErrBlobUnknown
		m.Use(failingAdoption{m.disk, digest.FromString("uncopied")})

		for name, row := range map[string]struct {
			stored string
			want   error
		}{
			"whole":    {stored: "whole"},
			"short":    {stored: "shor", want: oci.ErrSizeInvalid},
			"long":     {stored: "longer", want: oci.ErrSizeInvalid},
			"absent":   {want: oci.ErrBlobUnknown},
			"uncopied": {stored: "uncopied", want: oci.ErrUnavailable},
		} {
			b := describeBlob(name)
			m.disk.contents[b.Digest] = row.stored
			m.disk.readers = 0

			err := m.MeshCopier().CopyBlob(m.t.Context(), "app", b)

			link, linkErr := m.catalog.BlobHere("app", b.Digest)
			if !errors.Is(err, row.want) || (linkErr == nil) != (row.want == nil) || (linkErr == nil && link.Size != b.Size) {
				m.t.Errorf("the copy of the %s blob returns %v, and its link is %+v, %v; want %v, and a link only after a success", name, err, link, linkErr, row.want)
			}
			if name != "absent" && m.disk.readers != 0 {
				m.t.Errorf("the copy of the %s blob leaves it open", name)
			}
		}
	})
}

func (m *loneMirror) newListCopier(limits ListLimits) *ListCopier {
	c, err := m.NewListCopier(limits)
	if err != nil {
		m.t.Fatal(err)
	}
	return c
}

func TestASiteAsksItsCentreOnlyWhileThatIsAllowed(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "limits", func(m *loneMirror) {
		m.becomeSite()
		var refusal error
		c := m.newListCopier(ListLimits{Allow: func() error { return refusal }})
		wantAnswer := func(when string, want error) {
			if err := c.checkAllowed(); !errors.Is(err, want) {
				m.t.Errorf("%s, the check returns %v; want %v", when, err, want)
			}
		}

		wantAnswer("at first", nil)

		refusal = oci.ErrDenied
		wantAnswer("without a budget", oci.ErrDenied)

		refusal = nil
		m.putSetting("upstream/*", admin.Upstream{Host: "*", URL: m.url, Offline: true})
		wantAnswer("with the centre offline", upstreams.ErrChanged)

		m.becomeSite()
		c.Close()
		wantAnswer("after the copier is closed", errListCopierClosed)
	})
}

func TestASiteHasTheManifestsOfAListedImageInItsOwnReplica(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		image, platforms string // the centre serves n, and has sent e unasked
		isAlone, isLate  bool   // nothing was sent unasked; the replica lags, and cannot catch up
		want             error
	}{
		"a requested manifest":      {image: "n"},
		"without any sent ones":     {image: "n", isAlone: true},
		"a manifest that was sent":  {image: "e"},
		"an absent manifest":        {image: "z", want: oci.ErrManifestUnknown},
		"a platform to be checked":  {image: "n", platforms: "linux/arm64"},
		"a replica that is cut off": {image: "n", isLate: true, want: oci.ErrUnavailable},
	} {
		runWithMirror(t, name, func(m *loneMirror) {
			m.becomeSite()
			m.serveImages("n")
			root := m.digestOf(row.image)
			limits := ListLimits{Allow: func() error { return nil }}
			if !row.isAlone {
				limits.FindManifest = func(repo string, d digest.Digest) (oci.Manifest, []byte, error) {
					if sent := m.encodeImage("e"); repo == "app" && d == sent.Manifest.Digest {
						return sent.Manifest, sent.Body, nil
					}
					return oci.Manifest{}, nil, oci.ErrManifestUnknown
				}
			}
			m.Catalog = hookedCatalog{m.Catalog, func() error { return oci.ErrUnavailable }}
			if row.isLate {
				m.Catalog = unreadableManifests{m.Catalog, root, oci.ErrManifestUnknown}
			}
			c := m.newListCopier(limits)
			defer c.Close()

			diff, err := c.Diff(m.t.Context(), "app", root, parsePlatforms(row.platforms))

			if !errors.Is(err, row.want) {
				m.t.Fatalf("the comparison returns %v; want %v", err, row.want)
			}
			if err != nil {
				return
			}
			if !m.hasManifest("app", root) || !slices.Equal(diff.Manifests, []digest.Digest{root}) || len(diff.Unlinked) != 1 || diff.IsPlatformUnknown != (row.platforms != "") {
				m.t.Errorf("the difference is %+v; want the manifest stored, its config unlinked, and a selected platform in doubt", diff)
			}
			for _, count := range m.Counts() {
				if len(count.Received) != 1 || count.Received[CauseSync] == 0 {
					m.t.Errorf("the received bytes are %v; want all counted for a sync", count.Received)
				}
			}
		})
	}
}
