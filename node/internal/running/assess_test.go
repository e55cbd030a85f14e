package running

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// imageCatalog has one image under every tag. Its blobs have the digests of "config" and "layer".
type imageCatalog struct {
	oneMember
	members  []metadata.Member
	unlinked string // a name for digestNamed
}

func encodeImage() []byte {
	const manifest = `{"schemaVersion":2,"mediaType":%q,
		"config":{"mediaType":"application/vnd.oci.image.config.v1+json","digest":%q,"size":1},
		"layers":[{"mediaType":"application/vnd.oci.image.layer.v1.tar","digest":%q,"size":1}]}`
	return fmt.Appendf(nil, manifest, oci.TypeImage, digestNamed("config"), digestNamed("layer"))
}

func (c imageCatalog) Members() []metadata.Member { return c.members }

func (imageCatalog) TagHere(string, string) (metadata.TagDetails, error) {
	return metadata.TagDetails{Digest: digest.FromBytes(encodeImage())}, nil
}

func (imageCatalog) ManifestHere(_ string, d digest.Digest) (m metadata.Manifest, _ error) {
	m.Body = encodeImage()
	if d != digest.FromBytes(m.Body) {
		return metadata.Manifest{}, oci.ErrManifestUnknown
	}

	m.Digest = d
	m.MediaType = oci.TypeImage
	m.Size = int64(len(m.Body))
	return m, nil
}

func (c imageCatalog) BlobHere(_ string, d digest.Digest) (b metadata.Blob, _ error) {
	if d == digestNamed(c.unlinked) {
		return b, oci.ErrBlobUnknown
	}
	return b, nil
}

func TestWhenARunningImageIsHeld(t *testing.T) {
	const noCopy, oneCopy = "no node that is up has all layers", "layers have one copy only"
	both, first := []string{"a1", "a2"}, []string{"a1"}
	storing := metadata.Member{Weight: 1}

	for name, row := range map[string]struct {
		second        metadata.Member
		config, layer []string // their holders
		unlinked      string
		admission     admission
		want          string
		isUnstored    bool
		isPending     bool
	}{
		"two copies":                  {second: storing, config: both, layer: both, admission: admitted},
		"one copy of the layer":       {second: storing, config: both, layer: first, admission: admitted, want: oneCopy},
		"one copy of the config":      {second: storing, config: first, layer: both, admission: admitted, want: oneCopy},
		"no copy of the layer":        {second: storing, config: both, admission: admitted, want: noCopy},
		"no copy of the config":       {second: storing, layer: both, admission: admitted, want: noCopy},
		"one copy beside a witness":   {config: first, layer: first, admission: admitted},
		"one copy beside a drain":     {second: metadata.Member{Weight: 1, Draining: true}, config: first, layer: first, admission: admitted},
		"a layer without a link":      {second: storing, config: both, layer: both, unlinked: "layer", admission: admitted, want: "layers are missing"},
		"copies in another zone":      {second: storing, config: both, layer: []string{"b1", "b2"}, admission: admitted, want: "layers are missing in zone a"},
		"no stored report yet":        {second: storing, config: both, layer: both, isUnstored: true, want: causeUnstoredReport, isPending: true},
		"no pin yet":                  {second: storing, config: both, layer: both, want: causeUnmeasured, isPending: true},
		"no pin, and a lost layer":    {second: storing, config: both, want: causeUnmeasured},
		"no pin, and an unlinked one": {second: storing, config: both, layer: both, unlinked: "layer", want: causeUnmeasured},
	} {
		row.second.ID = "a2"
		row.second.Zone = "a"
		holders := map[digest.Digest][]string{digestNamed("config"): row.config, digestNamed("layer"): row.layer}
		s := &Service{cfg: Config{
			Catalog:        imageCatalog{members: []metadata.Member{{ID: "a1", Zone: "a", Weight: 1}, row.second}, unlinked: row.unlinked},
			CheckUnblocked: func(string, digest.Digest) error { return nil },
			Locate: func(_ context.Context, blobs []digest.Digest) (map[digest.Digest][]string, error) {
				found := map[digest.Digest][]string{}
				for _, d := range blobs {
					found[d] = holders[d]
				}
				return found, nil
			},
		}}
		i := image{Zone: "a", Repo: appRepo, Tag: "v1", Platform: "linux/arm64"}
		u := &union{entries: map[image]entry{i: {image: i, Admission: row.admission}}}
		if row.isUnstored {
			clear(u.entries)
		}
		images := countImages([]*report{{images: []reportedImage{{image: i}}}})

		causes, isPending, err := s.newResolver().findCauses(t.Context(), images, u, nil)

		if causes[i] != row.want || isPending[i] != row.isPending || err != nil {
			t.Errorf("%s: the cause is %q, pending: %t, %v; want %q and %t", name, causes[i], isPending[i], err, row.want, row.isPending)
		}
	}
}

func TestWhatARunningImageLacks(t *testing.T) {
	const lacks = "the mesh does not have "
	stored := digest.FromBytes(encodeImage())

	for name, row := range map[string]struct {
		catalog       Catalog
		tag           string
		runs, blocked digest.Digest
		want          string
	}{
		"nothing":      {catalog: imageCatalog{}, tag: "v1", runs: stored},
		"its tag":      {catalog: indexCatalog{}, tag: "v10", want: lacks + "the tag: timeout"},
		"its digest":   {catalog: imageCatalog{}, tag: "v1", runs: digestNamed("old"), want: lacks + "the image that runs: timeout"},
		"its platform": {catalog: indexCatalog{}, tag: "v1", want: lacks + "the image for linux/arm64: timeout"},
		"permission":   {catalog: imageCatalog{}, tag: "v1", blocked: stored, want: "it is blocked"},
	} {
		s := &Service{cfg: Config{
			Catalog:        row.catalog,
			FindRepository: func(digest.Digest) string { return "" },
			CheckUnblocked: func(repo string, d digest.Digest) error {
				if repo == appRepo && d == row.blocked {
					return errors.New("it is blocked")
				}
				return nil
			},
			Locate: func(context.Context, []digest.Digest) (map[digest.Digest][]string, error) {
				return map[digest.Digest][]string{digestNamed("config"): {"a1"}, digestNamed("layer"): {"a1"}}, nil
			},
		}}
		i := image{Repo: appRepo, Tag: row.tag, Digest: row.runs, Platform: "linux/arm64"}
		u := &union{entries: map[image]entry{i: {image: i, Admission: admitted}}}
		images := countImages([]*report{{images: []reportedImage{{image: i}}}})

		causes, _, err := s.newResolver().findCauses(t.Context(), images, u, map[image]string{i: "timeout"})

		if causes[i] != row.want || err != nil {
			t.Errorf("an image that lacks %s has the cause %q, %v; want %q", name, causes[i], err, row.want)
		}
	}
}

func TestCausesOfImagesWithoutACopyToCheck(t *testing.T) {
	s := &Service{cfg: Config{Catalog: indexCatalog{}, CheckUnblocked: func(string, digest.Digest) error { return nil }}}
	otherPlatform := image{Repo: appRepo, Tag: "v1", Platform: "linux/s390x"}
	u := &union{entries: map[image]entry{otherPlatform: {Admission: admitted}}}
	images := countImages([]*report{{images: []reportedImage{{image: otherPlatform}}}})

	causes, _, err := s.newResolver().findCauses(t.Context(), images, u, nil)
	if want := "the mesh does not have the image for linux/s390x"; causes[otherPlatform] != want || err != nil {
		t.Errorf("an index without the platform has the cause %q, %v; want %q", causes[otherPlatform], err, want)
	}

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, _, err := s.newResolver().findCauses(ctx, images, u, nil); !errors.Is(err, context.Canceled) {
		t.Errorf("an interrupted search for causes gives %v; want %v", err, context.Canceled)
	}
}

func TestImageWithoutRoomNeedsNoSearchForCopies(t *testing.T) {
	s := &Service{cfg: Config{
		Catalog:        imageCatalog{},
		CheckUnblocked: func(string, digest.Digest) error { return nil },
		Locate: func(context.Context, []digest.Digest) (map[digest.Digest][]string, error) {
			return nil, oci.ErrUnavailable
		},
	}}
	i := image{Repo: appRepo, Tag: "v1", Platform: "linux/arm64"}
	u := &union{entries: map[image]entry{i: {Admission: excess}}}
	images := countImages([]*report{{images: []reportedImage{{image: i}}}})

	causes, isPending, err := s.newResolver().findCauses(t.Context(), images, u, nil)

	if causes[i] == "" || isPending[i] || err != nil {
		t.Errorf("an image without room has the cause %q, pending: %t, %v; want a lasting cause and no error", causes[i], isPending[i], err)
	}
}
