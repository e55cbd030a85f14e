package imagecmd

import (
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// TestPreviewNamesOnlyTheImagesTags: the tag of an image's signature is not a tag of the image.
func TestPreviewNamesOnlyTheImagesTags(t *testing.T) {
	t.Parallel()
	image := digest.FromString("an image")
	itsSignature, otherSignature := oci.ReferrersTag(image)+".sig", oci.ReferrersTag(digest.FromString("another"))+".sig"
	for want, tags := range map[string][]string{
		"":                                {itsSignature},
		", with 1 tag: v1":                {itsSignature, "v1"},
		", with 1 tag: " + otherSignature: {itsSignature, otherSignature},
	} {
		one := removal{Digest: image, Tags: tags, result: admin.DeletionResult{TagCount: len(tags)}}
		if got := one.describeImageTags(); got != want {
			t.Errorf("%q: %q, want %q", tags, got, want)
		}
	}
}
