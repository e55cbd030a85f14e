package edge

import (
	"strings"
	"testing"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

func TestWhichChildrenAnIndexMayLack(t *testing.T) {
	t.Parallel()
	linux, attestation := &v1.Platform{OS: "linux", Architecture: "arm64"}, &v1.Platform{OS: "unknown", Architecture: "unknown"}
	named := []string{"linux/arm64"}
	for name, row := range map[string]struct {
		platforms         []string
		absent            *v1.Platform
		hasImage, mayLack bool
	}{
		"any, if the entry names none": {absent: linux, hasImage: true, mayLack: true},
		"but not its only image":       {absent: linux},
		"not a named platform":         {platforms: named, absent: linux, hasImage: true},
		"not a child without one":      {platforms: named, hasImage: true},
		"an attestation":               {platforms: named, absent: attestation, hasImage: true, mayLack: true},
	} {
		diff := mirror.ListedDiff{Absent: []oci.Descriptor{{Platform: row.absent}}, HasImage: row.hasImage}
		if err := checkNoRequiredChildMissing(sitelist.Image{Platforms: row.platforms}, diff); (err == nil) != row.mayLack {
			t.Errorf("%s: the check gives %v; want the index accepted: %t", name, err, row.mayLack)
		}
	}
}

func TestAnImageIsNotIntactWithoutItsOnlySignature(t *testing.T) {
	runRows(t, map[string]testImage{"a single image": newImage("1")}, func(m *testMesh, image testImage) {
		signature := newReferrer("signature", image)
		m.place("a", image, signature)
		signed := image.as("a:v")
		signed.Referrers = "1"
		m.apply(signed)
		p := m.preparePass("a:v=1")
		_, err := m.catalog.DeleteTagged(m.t.Context(), "a", signature.Digest, nil)
		m.must(err)

		if isIntact, err := p.isCopyIntact(m.t.Context(), signed); isIntact || err != nil {
			m.t.Errorf("the copy is intact: %t, %v; want the loss noticed", isIntact, err)
		}
	})
}

func TestAnIndexIsStoredIfThePlatformsOfItsEntryAre(t *testing.T) {
	runRows(t, map[string]testImage{"without its arm64": newIndex("app")}, func(m *testMesh, index testImage) {
		m.place("a", index.children[0])
		m.must(m.storeManifest(m.t.Context(), "a", index))
		image := index.as("a:v")
		m.apply(image)

		for platforms, want := range map[string]bool{"linux/amd64": true, "linux/amd64 linux/arm64": false} {
			image.Platforms = strings.Fields(platforms)
			if got := m.isStored(m.t.Context(), image); got != want {
				m.t.Errorf("the index is stored for %s: %t, want %t", platforms, got, want)
			}
		}
	})
}
