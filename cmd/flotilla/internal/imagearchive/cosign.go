package imagearchive

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func isSavedByCosign(entry oci.Descriptor) bool {
	return strings.HasPrefix(entry.Annotations["kind"], "dev.cosignproject.cosign/")
}

// addUnlistedReferrers adds the signatures of cosign 3, which cosign save stores as blobs and leaves out of index.json. In
// the layouts of other programs, such a manifest has been deleted.
func (r *layoutReader) addUnlistedReferrers(ctx context.Context) error {
	stored, err := bundle.ListBlobs(r.archive)
	if err != nil {
		return err
	}
	isUsed := map[digest.Digest]bool{}
	for d, m := range r.manifests {
		isUsed[d] = true
		for _, b := range m.Blobs {
			isUsed[b.Digest] = true
		}
	}
	referrers := map[digest.Digest][]digest.Digest{}
	for _, d := range stored {
		if isUsed[d] {
			continue
		}
		subject, err := r.peekSubject(d)
		if err != nil {
			return err
		}
		if subject != "" {
			referrers[subject] = append(referrers[subject], d)
		}
	}
	return r.addReferrers(ctx, referrers)
}

// peekSubject returns the subject of the blob d, or "" unless that is a manifest with one. It prepares loadManifest.
func (r *layoutReader) peekSubject(d digest.Digest) (digest.Digest, error) {
	name, _, err := bundle.FindBlob(r.archive, d)
	if err != nil {
		return "", err
	}
	file, err := r.archive.Stat(name)
	if err != nil || file.Size > oci.MaxManifest {
		return "", err
	}
	content, err := bundle.OpenVerified(r.archive, name, bundle.File{Digest: d, Size: file.Size})
	if err != nil {
		return "", err
	}
	body, err := io.ReadAll(content)
	if err := errors.Join(err, content.Close()); err != nil {
		return "", err
	}
	var m struct {
		SchemaVersion int
		MediaType     string
		Subject       oci.Descriptor
	}
	if json.Unmarshal(body, &m) != nil || m.SchemaVersion != 2 {
		return "", nil
	}
	r.sizes[d] = file.Size
	r.mediaTypes[d] = m.MediaType
	return m.Subject.Digest, nil
}
