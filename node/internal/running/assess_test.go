package running

import (
	"context"
	"fmt"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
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
			Locate:         func(context.Context, []digest.Digest) (map[digest.Digest][]string, error) { return holders, nil },
		}}
		i := image{Zone: "a", Repo: appRepo, Tag: "v1", Platform: "linux/arm64"}
		u := &union{entries: map[image]entry{i: {image: i, Admission: row.admission}}}
		images := countImages([]*report{{images: []reportedImage{{image: i}}}})

		causes, isPending, err := s.findCauses(t.Context(), images, u, nil)

		if causes[i] != row.want || isPending[i] != row.isPending || err != nil {
			t.Errorf("%s: the cause is %q, pending: %t, %v; want %q and %t", name, causes[i], isPending[i], err, row.want, row.isPending)
		}
	}
}
