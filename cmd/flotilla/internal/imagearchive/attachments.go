package imagearchive

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/client"
)

// setAttachmentTag sets a tag such as sha256-HEX.sig. All signers of an image share that tag, so moving it can remove a
// signature. It stays if its manifest has everything that the archive's has. Manifests are never merged.
func (i *Image) setAttachmentTag(ctx context.Context, registry Registry) error {
	current, err := registry.FetchManifest(ctx, i.Repo, i.Tag)
	var warning string
	switch {
	case client.IsOverload(err):
		return fmt.Errorf("%s: %w", i.Name(), err)
	case err != nil: // an import needs no right to pull
		warning = fmt.Sprintf("%s could not be read before it was set, so other signatures may have been replaced: %v", i.Name(), err)
	case current == nil, i.Digest.Algorithm().FromBytes(current) == i.Digest:
	case hasAllEntries(current, i.rootManifest().Body):
		i.IsTagKept = true
		i.Warning = fmt.Sprintf("%s stays at %s, which already has every signature or attachment of the archive's version", i.Name(), digest.FromBytes(current))
		return nil
	default:
		warning = fmt.Sprintf("%s was moved from %s; if that had signatures or attachments of your own, add them again", i.Name(), digest.FromBytes(current))
	}
	if err := i.setTag(ctx, registry); err != nil {
		return err
	}
	i.Warning = warning
	return nil
}

// hasAllEntries reports whether the manifest whole has each layer or child of part, which must have one. Annotations
// count, because cosign stores a signature there, and all signatures of an image have the same layer.
func hasAllEntries(whole, part []byte) bool {
	present := listEntries(whole)
	wanted := listEntries(part)
	for _, want := range wanted {
		isSame := func(entry v1.Descriptor) bool {
			return entry.Digest == want.Digest && entry.MediaType == want.MediaType && maps.Equal(entry.Annotations, want.Annotations)
		}
		if !slices.ContainsFunc(present, isSame) {
			return false
		}
	}
	return len(wanted) > 0
}

// listEntries returns the layers or children of a manifest, and none of a malformed one.
func listEntries(manifest []byte) []v1.Descriptor {
	var m struct{ Layers, Manifests []v1.Descriptor }
	if json.Unmarshal(manifest, &m) != nil {
		return nil
	}
	return slices.Concat(m.Layers, m.Manifests)
}
