package mirror

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestAMirroredImageIsCompleteOnlyIfItCanBePulledWithoutItsUpstream(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "images", func(m *loneMirror) {
		linked := m.store(mirroredRepo, "ab")
		cached := m.cache(mirroredRepo, "ac")
		foreign := describeBlob("f")
		foreign.MediaType = "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip"
		foreign.URLs = []string{"https://vendor.example/f"}
		fields := map[string]any{"config": describeBlob("a"), "layers": []oci.Descriptor{foreign}}
		withForeignLayer := m.putManifest(mirroredRepo, m.encodeManifest(oci.TypeImage, fields))

		for name, row := range map[string]struct {
			root       digest.Digest
			isComplete bool
		}{
			"a linked image":                        {root: linked, isComplete: true},
			"a layer without a link":                {root: cached},
			"an index with one of its images":       {root: m.storeIndex("linux/amd64=ab linux/arm64=z"), isComplete: true},
			"an index with an incomplete image":     {root: m.storeIndex("linux/amd64=ab linux/arm64=ac")},
			"an index with none of its images":      {root: m.storeIndex("linux/arm64=z")},
			"an index with only an attestation":     {root: m.storeIndex("unknown/unknown=ab linux/arm64=z")},
			"an index that lists no other image":    {root: m.storeIndex("unknown/unknown=ab"), isComplete: true},
			"a foreign layer that the upstream has": {root: withForeignLayer},
		} {
			if diff, err := m.Diff(m.t.Context(), mirroredRepo, row.root); err != nil || diff.IsComplete() != row.isComplete {
				m.t.Errorf("%s: the mesh lacks %+v, %v; want complete: %t", name, diff, err, row.isComplete)
			}
		}

		if diff, err := m.newLocalCopier(mirroredRepo).diffImage(m.t.Context(), withForeignLayer); err != nil || !diff.IsComplete() {
			m.t.Errorf("a copier that leaves out foreign layers lacks %+v, %v; want nothing", diff, err)
		}
		if diff, err := m.Diff(m.t.Context(), mirroredRepo, digest.FromString("deleted")); !oci.IsManifestUnknown(err) || diff.LacksImages {
			m.t.Errorf("of a deleted manifest, the mesh lacks %+v, %v; want it unknown, and not taken for an empty index", diff, err)
		}

		m.goOffline()
		if diff, err := m.Diff(m.t.Context(), mirroredRepo, withForeignLayer); err != nil || !diff.IsComplete() {
			m.t.Errorf("with a foreign layer that only its URL supplies, the mesh lacks %+v, %v; want nothing", diff, err)
		}
	})
}

func TestABlobIsCopiedUnlessItHasTheRequiredLinkAndCopy(t *testing.T) {
	t.Parallel()
	type lookup = func(context.Context, digest.Digest) bool
	yes := func(_ context.Context, d digest.Digest) bool {
		return d == digest.FromString("b") || d == digest.FromString("c")
	}
	no := func(context.Context, digest.Digest) bool { return false }
	pin := copier{}
	sync := copier{isPermanent: true}
	provenSync := copier{isPermanent: true, trustsLinks: true}

	runWithMirror(t, "blobs", func(m *loneMirror) {
		unlinked := m.cache(mirroredRepo, "a")
		provisional := m.store(mirroredRepo, "b")
		permanent := m.store(mirroredRepo, "c")
		m.check(m.catalog.MakeLinkPermanent(m.t.Context(), mirroredRepo, digest.FromString("c")))

		for name, row := range map[string]struct {
			kind                    copier
			image                   digest.Digest
			hasLive, hasProven      lookup
			isSaved, isReadable     bool // in the bucket
			wantsCopy, wantsFailure bool
		}{
			"a pin without a link":                      {kind: pin, image: unlinked, wantsCopy: true},
			"a pin with a provisional link":             {kind: pin, image: provisional, hasLive: no},
			"a sync with a provisional link":            {kind: sync, image: provisional, hasProven: yes, wantsCopy: true},
			"a sync with a proven copy":                 {kind: sync, image: permanent, hasProven: yes},
			"a sync with a presumed copy":               {kind: sync, image: permanent, hasLive: yes, hasProven: no, wantsCopy: true},
			"a sync that can only presume":              {kind: sync, image: permanent, hasLive: yes},
			"a sync that cannot ask":                    {kind: sync, image: permanent},
			"a proven sync with a presumed copy":        {kind: provenSync, image: permanent, hasLive: yes, hasProven: no},
			"a proven sync without a copy":              {kind: provenSync, image: permanent, hasLive: no, wantsCopy: true},
			"a proven sync with a provisional link":     {kind: provenSync, image: provisional, hasLive: yes, wantsCopy: true},
			"a copy in the bucket":                      {kind: sync, image: permanent, hasProven: no, isSaved: true, isReadable: true},
			"a copy in the bucket, but no fitting link": {kind: sync, image: provisional, isSaved: true, isReadable: true, wantsCopy: true},
			"a copy in a bucket that is down":           {kind: sync, image: permanent, hasProven: no, isSaved: true, wantsFailure: true},
		} {
			m.HasLiveCopy = row.hasLive
			m.HasProvenCopy = row.hasProven
			m.LookUpInBucket = func(ctx context.Context, d digest.Digest) (bool, bool) {
				return row.isSaved && yes(ctx, d), row.isReadable
			}
			isCopied := false
			c := m.newLocalCopier(mirroredRepo)
			c.isPermanent = row.kind.isPermanent
			c.trustsLinks = row.kind.trustsLinks
			c.copyBlob = func(context.Context, oci.Descriptor) error {
				isCopied = true
				return nil
			}

			if _, err := c.copyImage(m.t.Context(), row.image); isCopied != row.wantsCopy || (err != nil) != row.wantsFailure {
				m.t.Errorf("%s: copied: %t, %v; want a copy: %t, a failure: %t", name, isCopied, err, row.wantsCopy, row.wantsFailure)
			}
		}
	})
}

func TestACopyFailsUnlessItBringsTheWholeImage(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "failures", func(m *loneMirror) {
		image := m.cache(mirroredRepo, "abc")
		var tried []digest.Digest
		c := m.newLocalCopier(mirroredRepo)
		c.copyBlob = func(_ context.Context, b oci.Descriptor) error {
			tried = append(tried, b.Digest)
			if len(tried) == 1 {
				m.store(mirroredRepo, "b") // the copy of another image brings this layer
				return oci.ErrUnavailable
			}
			return nil
		}

		manifests, err := c.copyImage(m.t.Context(), image)
		want := []digest.Digest{digest.FromString("a"), digest.FromString("c")}
		if !errors.Is(err, oci.ErrUnavailable) || !slices.Equal(tried, want) || !slices.Equal(manifests, []digest.Digest{image}) {
			m.t.Errorf("after a failed blob, the copy of %v has tried %v: %v; want %v and the failure", manifests, tried, err, want)
		}

		if _, err := c.copyImage(m.t.Context(), digest.FromString("absent")); !oci.IsManifestUnknown(err) {
			m.t.Errorf("the copy of an absent image returns %v; want an unknown manifest", err)
		}

		huge := m.newLocalCopier(mirroredRepo)
		huge.loadManifest = func(context.Context, digest.Digest) (oci.Manifest, []byte, error) {
			return oci.Manifest{Optional: make([]oci.Descriptor, 250_001)}, nil, nil
		}
		if _, err := huge.copyImage(m.t.Context(), image); !errors.Is(err, oci.ErrUnsupported) {
			m.t.Errorf("the copy of an image with too many layers returns %v; want it unsupported", err)
		}

		c.filter.Platforms = parsePlatforms("linux/arm64")
		if _, err := c.copyImage(m.t.Context(), m.storeIndex("linux/amd64=abc")); !IsOtherPlatform(err) {
			m.t.Errorf("the copy of an index without the platform returns %v; want %v", err, errOtherPlatforms)
		}
	})
}
