package imagearchive

import (
	"context"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// taggedRegistry has one manifest under every tag.
type taggedRegistry struct {
	*memoryRegistry
	current  string
	fetchErr error
}

func (r taggedRegistry) FetchManifest(ctx context.Context, repo, tag string) ([]byte, error) {
	if r.current == "" || repo != "app" || oci.AttachedTo(tag) == "" {
		return nil, r.fetchErr
	}
	return []byte(r.current), nil
}

func TestAnImportMovesASignatureTagUnlessThatHasAllItsSignatures(t *testing.T) {
	f := files{}
	payload := f.addBlob("application/x-payload", "payload")
	signedBy := func(name string) oci.Descriptor {
		layer := payload
		layer.Annotations = map[string]string{"signature": name}
		return layer
	}
	manifestOf := func(layers ...oci.Descriptor) string {
		return toJSON(map[string]any{"schemaVersion": 2, "config": f.addBlob(v1.MediaTypeImageConfig, "{}"), "layers": layers})
	}
	ann, bob, own := signedBy("ann"), signedBy("bob"), signedBy("own")
	otherType, otherPayload := bob, bob
	otherType.MediaType += "2"
	otherPayload.Digest = digest.FromString("other")
	imported := manifestOf(ann, bob)
	f["index.json"] = indexOf(named(f.addBlob(oci.TypeImage, imported), "app:"+oci.ReferrersTag(digest.FromString("image"))+".sig", ""))

	for name, row := range map[string]struct {
		current  string
		fetchErr error
		isKept   bool
		warning  string
	}{
		"a new tag":            {},
		"the same manifest":    {current: imported},
		"further signatures":   {current: manifestOf(own, bob, ann), isKept: true, warning: "stays at " + digest.FromString(manifestOf(own, bob, ann)).String()},
		"an index of them":     {current: indexOf(ann, bob), isKept: true, warning: "stays at"},
		"another signature":    {current: manifestOf(ann, own), warning: "was moved from " + digest.FromString(manifestOf(ann, own)).String()},
		"another type":         {current: manifestOf(ann, otherType), warning: "was moved"},
		"another payload":      {current: manifestOf(ann, otherPayload), warning: "was moved"},
		"a malformed manifest": {current: strings.TrimSuffix(imported, "}") + `,"manifests":1}`, warning: "was moved"},
		"no right to pull":     {fetchErr: oci.ErrDenied, warning: "could not be read"},
	} {
		contents := read(t, f)
		registry := taggedRegistry{&memoryRegistry{has: map[string]bool{}}, row.current, row.fetchErr}

		_, err := contents.Push(t.Context(), registry, noProgress{})

		got := contents.Images[0]
		if err != nil || got.IsTagKept != row.isKept || (len(registry.tags) == 0) != row.isKept || len(registry.tags) > 1 {
			t.Errorf("%s: the push sets %v, reports the tag as kept: %t, %v; want it kept: %t", name, registry.tags, got.IsTagKept, err, row.isKept)
		}
		if !strings.Contains(got.Warning, row.warning) || (got.Warning == "") != (row.warning == "") {
			t.Errorf("%s: the warning is %q; want %q", name, got.Warning, row.warning)
		}
	}

	if hasAllEntries([]byte(imported), []byte(manifestOf())) {
		t.Error("an attachment without layers counts as contained in another; want its tag set")
	}
	if !hasAllEntries([]byte(imported), []byte(manifestOf(ann))) {
		t.Error("a single signature does not count as contained; want its tag kept")
	}
}
