package imagearchive

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// maxListBytes limits index.json and manifest.json.
const maxListBytes = 16 << 20

// layoutReader reads the images of an OCI layout.
type layoutReader struct {
	*Contents
	sizes         map[digest.Digest]int64 // of manifests, from the entries that list them
	mediaTypes    map[digest.Digest]string
	manifests     map[digest.Digest]bundle.Manifest
	manifestBytes int64
	reposOf       map[digest.Digest][]string // the repositories that get each manifest
}

// decodeList parses a JSON array of at most maxImages elements. It counts the elements first, so that an
// oversized array is refused without allocating them.
func decodeList[T any](name string, body []byte) (list []T, err error) {
	var outline []struct{}
	if err = json.Unmarshal(body, &outline); len(outline) > maxImages {
		return nil, fmt.Errorf("%s has more than %d entries", name, maxImages)
	}
	if err == nil {
		err = json.Unmarshal(body, &list)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %s is not valid: %v", bundle.ErrDamaged, name, err)
	}
	return list, nil
}

// readLayout adds the images that index.json lists. The returned map has the config digest of each image as a
// key, and says whether a manifest with that config lists layers.
func (c *Contents) readLayout(ctx context.Context, indexBody []byte, naming Naming) (hasLayers map[digest.Digest]bool, _ error) {
	index := struct{ Manifests json.RawMessage }{[]byte("[]")}
	if err := json.Unmarshal(indexBody, &index); err != nil {
		return nil, fmt.Errorf("%w: %s is not valid: %v", bundle.ErrDamaged, bundle.IndexFile, err)
	}
	entries, err := decodeList[oci.Descriptor](bundle.IndexFile, index.Manifests)
	if err != nil {
		return nil, err
	}
	r := &layoutReader{
		Contents: c, sizes: map[digest.Digest]int64{}, mediaTypes: map[digest.Digest]string{},
		manifests: map[digest.Digest]bundle.Manifest{}, reposOf: map[digest.Digest][]string{},
	}
	for _, entry := range entries {
		if _, err := oci.ParseDigest(entry.Digest.String()); err != nil {
			return nil, fmt.Errorf("%w: %s: %v", bundle.ErrDamaged, bundle.IndexFile, err)
		}
		r.sizes[entry.Digest] = entry.Size
		r.mediaTypes[entry.Digest] = entry.MediaType
		c.hasKinds = c.hasKinds || kindOf(entry) != ""
	}
	if err := r.addEntries(ctx, entries, naming); err != nil {
		return nil, err
	}
	if slices.ContainsFunc(entries, isSavedByCosign) {
		if err := r.addUnlistedReferrers(ctx); err != nil {
			return nil, err
		}
	}
	hasLayers = map[digest.Digest]bool{}
	for _, m := range r.manifests {
		if len(m.Blobs) > 0 {
			config := m.Blobs[0].Digest
			hasLayers[config] = hasLayers[config] || len(m.Blobs)+len(m.Optional) > 1
		}
	}
	return hasLayers, nil
}

type namedDigest struct {
	name   entryName
	digest digest.Digest
}

// addEntries adds the entries of index.json. Hauler and cosign save give an attachment the name of its image, or both none.
func (r *layoutReader) addEntries(ctx context.Context, entries []oci.Descriptor, naming Naming) error {
	isListed := map[namedDigest]bool{}
	imagesByName := map[sourceName][]digest.Digest{} // the entries whose kind says that they are images
	for _, entry := range entries {
		name := sourceNameOf(entry)
		if kindOf(entry).isImage() && !slices.Contains(imagesByName[name], entry.Digest) {
			imagesByName[name] = append(imagesByName[name], entry.Digest)
		}
		isListed[namedDigest{name.entryName, entry.Digest}] = true
	}
	var unnamed []digest.Digest
	for _, entry := range entries {
		name := nameOf(entry)
		kind := kindOf(entry)
		var err error
		switch {
		case kind.tagSuffix() != "":
			err = r.addAttachment(ctx, entry, naming, imagesByName[sourceNameOf(entry)])
		case name == entryName{}:
			unnamed = append(unnamed, entry.Digest)
		case kind.isReferrer() || isListed[namedDigest{name, r.findSubject(ctx, entry.Digest)}]:
			err = r.addNamed(ctx, entry.Digest, Naming{Repo: naming.Repo, KeepsHost: naming.KeepsHost}, name.repo, "")
		default:
			err = r.addNamed(ctx, entry.Digest, naming, name.repo, name.tag)
		}
		if err != nil {
			return err
		}
	}
	return r.addUnnamed(ctx, unnamed, naming)
}

// findSubject returns "" for a manifest without a subject, and for an unreadable one, which addImageTree reports.
func (r *layoutReader) findSubject(ctx context.Context, d digest.Digest) digest.Digest {
	m, _, err := r.loadManifest(ctx, d)
	if err != nil || m.Subject == nil {
		return ""
	}
	return m.Subject.Digest
}

// addAttachment gives a signature, attestation or SBOM the tag under which cosign looks for it. Unless its entry names
// a subject, images, those with the name of the entry, must have exactly one.
func (r *layoutReader) addAttachment(ctx context.Context, entry oci.Descriptor, naming Naming, images []digest.Digest) error {
	if text, hasSubject := entry.Annotations[haulerSubjectAnnotation]; hasSubject {
		subject, err := oci.ParseDigest(text)
		if err != nil {
			return fmt.Errorf("%w: the subject of the entry %s: %v", bundle.ErrDamaged, entry.Digest, err)
		}
		images = []digest.Digest{subject}
	}
	if len(images) != 1 {
		return fmt.Errorf("the entry %s of %s is a signature or another attachment (%.80q), but %d images have its name, and not one",
			entry.Digest, bundle.IndexFile, kindOf(entry), len(images))
	}
	return r.addNamed(ctx, entry.Digest, naming, nameOf(entry).repo, oci.ReferrersTag(images[0])+kindOf(entry).tagSuffix())
}

func (r *layoutReader) addNamed(ctx context.Context, d digest.Digest, naming Naming, repo, tag string) error {
	repo, tag, err := naming.resolve(repo, tag)
	if err != nil {
		return err
	}
	return r.addImageTree(ctx, Image{Repo: repo, Tag: tag, Digest: d})
}

// addUnnamed adds the index entries that have no name. A referrer is added to the repositories of its
// subject, and a child of another image needs no name. All other entries are named by naming.
func (r *layoutReader) addUnnamed(ctx context.Context, unnamed []digest.Digest, naming Naming) error {
	referrers := map[digest.Digest][]digest.Digest{}
	isChild := map[digest.Digest]bool{}
	for _, d := range unnamed {
		if len(r.reposOf[d]) > 0 {
			continue
		}
		m, _, err := r.loadManifest(ctx, d)
		if err != nil {
			return err
		}
		for _, child := range m.Children {
			isChild[child.Digest] = true
		}
	}
	for _, d := range unnamed {
		if subject := r.manifests[d].Subject; subject != nil {
			referrers[subject.Digest] = append(referrers[subject.Digest], d)
		} else if len(r.reposOf[d]) == 0 && !isChild[d] {
			if err := r.addNamed(ctx, d, naming, "", ""); err != nil {
				return err
			}
		}
	}
	if err := r.addReferrers(ctx, referrers); err != nil {
		return err
	}
	for _, d := range unnamed {
		if r.manifests[d].Subject != nil && len(r.reposOf[d]) == 0 && !isChild[d] { // its subject is not in the archive
			naming.Tag = ""
			if err := r.addNamed(ctx, d, naming, "", ""); err != nil {
				return err
			}
		}
	}
	return nil
}

// addReferrers adds the manifests in referrers, whose keys are their subjects, to each repository that has the subject.
func (r *layoutReader) addReferrers(ctx context.Context, referrers map[digest.Digest][]digest.Digest) error {
	for i := 0; i < len(r.Images); i++ { // the list grows, since referrers can have referrers
		image := r.Images[i]
		for _, m := range image.manifests {
			for _, d := range referrers[m.Digest] {
				if slices.Contains(r.reposOf[d], image.Repo) {
					continue
				}
				if err := r.addImageTree(ctx, Image{Repo: image.Repo, Digest: d}); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// addImageTree adds an image with its manifests and blobs. An incomplete child manifest is left out, because
// some tools save an index with the content of only some platforms.
func (r *layoutReader) addImageTree(ctx context.Context, image Image) error {
	hasImage := false
	for v, err := range oci.Walk(ctx, image.Digest, r.loadManifest, oci.WalkFilter{}) {
		if err != nil {
			return fmt.Errorf("%s: %w", image.Name(), err)
		}
		blobs, missing, err := r.findBlobs(v)
		isAttestation := v.Platform != nil && v.Platform.OS == "unknown"
		switch {
		case err != nil:
			return err
		case missing != "" && v.Digest == image.Digest:
			return fmt.Errorf("%s is incomplete: the archive lacks its blob %s", image.Name(), missing)
		case missing == "" && v.State == oci.VisitLoaded:
			image.manifests, image.blobs = append(image.manifests, bundle.Manifest{Manifest: v.Manifest, Body: v.Body}), append(image.blobs, blobs...)
			hasImage = hasImage || (v.IsImage() && !isAttestation)
		case !isAttestation:
			image.Omitted = append(image.Omitted, cmp.Or(oci.PlatformName(v.Platform), v.Digest.String()))
		}
		if len(image.blobs) > maxParts {
			break // addImage refuses it
		}
	}
	if !hasImage && len(image.Omitted) > 0 {
		return fmt.Errorf("%s is incomplete: the archive holds the layers of none of its platforms", image.Name())
	}
	slices.Reverse(image.manifests)
	for _, m := range image.manifests {
		if !slices.Contains(r.reposOf[m.Digest], image.Repo) {
			r.reposOf[m.Digest] = append(r.reposOf[m.Digest], image.Repo)
		}
	}
	return r.addImage(image)
}

// findBlobs locates the blobs of a manifest in the archive. If a required blob is absent, it returns only
// that blob's digest, as missing.
func (r *layoutReader) findBlobs(v oci.Visit) (found []blob, missing digest.Digest, _ error) {
	for i, b := range slices.Concat(v.Blobs, v.Manifest.Optional) {
		switch _, position, err := bundle.FindBlob(r.archive, b.Digest); {
		case err == nil:
			found = append(found, blob{File: bundle.File{Digest: b.Digest, Size: b.Size}, position: position})
		case !errors.Is(err, fs.ErrNotExist):
			return nil, "", err
		case i < len(v.Blobs):
			return nil, b.Digest, nil
		}
	}
	return found, "", nil
}

// loadManifest reads the manifest d from the archive, parses it and caches it. It implements
// oci.ManifestLoader.
func (r *layoutReader) loadManifest(_ context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
	if m, ok := r.manifests[d]; ok {
		return m.Manifest, m.Body, nil
	}
	content, err := bundle.OpenBlob(r.archive, bundle.File{Digest: d, Size: r.sizes[d]})
	if errors.Is(err, fs.ErrNotExist) {
		return oci.Manifest{}, nil, oci.ErrManifestUnknown.Because("the archive lacks the manifest %s", d)
	} else if err != nil {
		return oci.Manifest{}, nil, err
	}
	defer content.Close()
	if r.sizes[d] > oci.MaxManifest {
		return oci.Manifest{}, nil, oci.ErrManifestTooLarge
	}
	body, err := io.ReadAll(content)
	if err != nil {
		return oci.Manifest{}, nil, err
	}
	r.manifestBytes += int64(len(body))
	if r.manifestBytes > bundle.MaxManifestBytes {
		return oci.Manifest{}, nil, fmt.Errorf("the manifests of the archive take more than %d MiB", bundle.MaxManifestBytes>>20)
	}
	m, err := oci.ParseManifest(r.mediaTypes[d], d, body)
	if err != nil {
		return oci.Manifest{}, nil, fmt.Errorf("%s: %w", d, err)
	}
	for _, child := range m.Children {
		r.sizes[child.Digest] = child.Size
		r.mediaTypes[child.Digest] = child.MediaType
	}
	r.manifests[d] = bundle.Manifest{Manifest: m, Body: body}
	return m, body, nil
}
