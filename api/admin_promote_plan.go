package api

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata"
)

// maxPromotionWarnings limits the warnings in the response to a promotion.
const maxPromotionWarnings = 10

// promotionPlan collects what a promotion copies.
type promotionPlan struct {
	server     *server
	request    *http.Request
	from, to   string
	isMirrored bool // an upstream serves the source

	manifests      []oci.Manifest // the image and its children, and then what is attached to them
	imageManifests int            // how many of manifests are the image and its children
	manifestBytes  int64
	images         []publishedImage // the image and each attachment
	blobs          []digest.Digest
	tags           map[digest.Digest][]metadata.PromotedTag
	hasManifest    map[digest.Digest]bool
	hasBlob        map[digest.Digest]bool

	answers map[sourceLookup]sourceAnswer // of lookups that were made ahead, until they are taken

	result admin.Promoted
}

// planPromotion collects what a promotion copies: the image ref, its children, and their attachments,
// including attachments of attachments.
func (s *server) planPromotion(r *http.Request, req admin.Promotion, ref oci.Reference) (*promotionPlan, error) {
	ctx := r.Context()
	if err := s.Catalog.Sync(ctx); err != nil { // this replica may lack a signature that was just pushed
		return nil, err
	}
	p := &promotionPlan{
		server: s, request: r, from: req.From, to: req.Repository, isMirrored: s.isMirrored(req.From),
		tags: map[digest.Digest][]metadata.PromotedTag{}, hasManifest: map[digest.Digest]bool{}, hasBlob: map[digest.Digest]bool{},
		answers: map[sourceLookup]sourceAnswer{},
		result:  admin.Promoted{Repository: req.Repository, Tag: req.Tag},
	}
	root, err := p.resolveInSource(ctx, ref)
	if err == nil {
		err = p.addImage(ctx, root)
	}
	if oci.IsManifestUnknown(err) {
		err = oci.ErrManifestUnknown.Because("%s has no image %s", req.From, ref)
	}
	if err != nil {
		return nil, err
	}
	if old, err := s.Catalog.TagHere(p.to, req.Tag); err == nil && old.Digest != "" && old.Digest != root && s.Auth.Immutable(p.to, req.Tag) {
		return nil, oci.ErrDenied.Because("tag %s is immutable", req.Tag) // before any blob is fetched
	}
	p.result.Digest, p.imageManifests, p.tags[root] = root, len(p.manifests), []metadata.PromotedTag{{Name: req.Tag}}
	progress.Begin(ctx, "finding signatures and other attachments")
	for done := 0; done < len(p.manifests); {
		subjects := p.manifests[done:min(done+maxSourceLookups, len(p.manifests))]
		p.findAttachmentsAhead(ctx, subjects)
		for _, subject := range subjects {
			if err := p.addAttachmentsOf(ctx, subject.Digest); err != nil {
				return nil, err
			}
			done++
			progress.Set(ctx, int64(done), int64(len(p.manifests)))
		}
	}
	return p, nil
}

func (p *promotionPlan) warn(text string) {
	if all := &p.result.Warnings; text != "" && len(*all) < maxPromotionWarnings && !slices.Contains(*all, text) {
		*all = append(*all, text)
	}
}

// resolveInSource returns the digest of ref in the source repository. If the source is mirrored, it also
// makes sure that the mesh stores the manifest.
func (p *promotionPlan) resolveInSource(ctx context.Context, ref oci.Reference) (digest.Digest, error) {
	answer := p.takeAnswer(ctx, sourceLookup{ref: ref})
	return answer.digest, answer.err
}

// loadManifest returns the stored manifest d of repo.
func (p *promotionPlan) loadManifest(ctx context.Context, repo string, d digest.Digest) (oci.Manifest, []byte, error) {
	s := p.server
	if _, err := s.Catalog.Manifest(ctx, repo, oci.Reference{Digest: d}); err != nil { // catches up with one that the mirror has just stored
		return oci.Manifest{}, nil, err
	}
	return metadata.NewLoader(s.Catalog, repo, s.limitManifestReads(p.request)(newBodyReader(s.Catalog, s.Blobs, repo)))(ctx, d)
}

// addImage adds the manifest root and its children.
func (p *promotionPlan) addImage(ctx context.Context, root digest.Digest) error {
	if p.hasManifest[root] {
		return nil
	}
	load := func(ctx context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
		if _, err := p.resolveInSource(ctx, oci.Reference{Digest: d}); err != nil {
			return oci.Manifest{}, nil, err
		}
		return p.loadManifest(ctx, p.from, d)
	}
	for v, err := range oci.Walk(ctx, root, load, oci.WalkFilter{}) {
		switch {
		case err != nil:
			return err
		case v.State == oci.VisitMissing:
			p.warn(fmt.Sprintf("%s lacks the manifest %s that an index lists, so the copy lacks it too", p.from, v.Digest))
		case !p.hasManifest[v.Digest]:
			if err := p.addManifest(ctx, v); err != nil {
				return err
			}
			p.fetchManifestsAhead(ctx, v.Manifest.Children)
		}
	}
	p.images = append(p.images, publishedImage{repo: p.from, digest: root, copiedTo: p.to})
	return nil
}

func (p *promotionPlan) addManifest(ctx context.Context, v oci.Visit) error {
	m := v.Manifest
	p.manifestBytes += m.Size
	if len(p.manifests) == metadata.MaxPromotedManifests || p.manifestBytes > metadata.MaxPromotedBytes {
		return oci.ErrDenied.Because("an image with its attachments can be promoted if it has at most %d manifests, of %s in total; copy this one with oras or regctl",
			metadata.MaxPromotedManifests, admin.FormatSize(metadata.MaxPromotedBytes))
	}
	m.Blobs = v.Blobs // includes the blobs that a build cache lists in an index
	for _, layer := range m.Optional {
		_, err := p.server.Catalog.BlobHere(p.from, layer.Digest)
		if err != nil && p.isMirrored {
			_, err = p.server.Mirror.Blob(ctx, p.from, layer.Digest)
		}
		if err == nil {
			m.Blobs = append(m.Blobs, layer)
		}
	}
	for _, b := range m.Blobs {
		if !p.hasBlob[b.Digest] {
			p.hasBlob[b.Digest], p.blobs = true, append(p.blobs, b.Digest)
		}
	}
	isPartOfImage := p.imageManifests == 0
	switch {
	case len(p.manifests) == 0 || !v.IsImage():
	case isPartOfImage && oci.PlatformName(v.Platform) != admin.AttestationPlatform:
		p.result.Platforms++
	default:
		p.result.Attachments++
	}
	p.hasManifest[m.Digest], p.manifests = true, append(p.manifests, m)
	return nil
}

// addAttachmentsOf adds the referrers of subject, and the manifests under its attachment tags.
func (p *promotionPlan) addAttachmentsOf(ctx context.Context, subject digest.Digest) error {
	answer := p.takeAnswer(ctx, newReferrersLookup(subject))
	if answer.err != nil {
		return answer.err
	}
	for _, referrer := range answer.referrers {
		if err := p.addImage(ctx, referrer.Digest); err != nil && !oci.IsManifestUnknown(err) {
			return err
		}
	}
	for _, tag := range p.listAttachmentTags(subject) {
		if err := p.addAttachmentTag(ctx, subject, tag); err != nil && !oci.IsManifestUnknown(err) {
			return err
		}
	}
	return nil
}

// listAttachmentTags returns the tags under which the source may have attachments of subject.
func (p *promotionPlan) listAttachmentTags(subject digest.Digest) (tags []string) {
	for _, tag := range oci.AttachmentTags(subject) {
		if !p.isMirrored || tag != oci.ReferrersTag(subject) { // the mirror reads that one to list the referrers
			tags = append(tags, tag)
		}
	}
	return tags
}

// addAttachmentTag adds the manifest under a tag such as sha256-HEX.sig. That manifest holds all of an
// image's signatures, so it replaces the manifest under the target's tag only if it contains every entry that
// the target already has.
func (p *promotionPlan) addAttachmentTag(ctx context.Context, subject digest.Digest, tag string) error {
	d, err := p.resolveInSource(ctx, oci.Reference{Tag: tag})
	if err != nil || tag == p.result.Tag || d == subject { // a tag on the image itself attaches nothing
		return err
	}
	old, err := p.server.Catalog.TagHere(p.to, tag)
	if err != nil {
		return err
	}
	if old.Digest != "" && old.Digest != d {
		existing, err := p.listEntries(ctx, p.to, old.Digest)
		if err != nil {
			return err
		}
		incoming, err := p.listEntries(ctx, p.from, d)
		if err != nil || containsAll(existing, incoming) {
			return err
		}
		if !containsAll(incoming, existing) {
			return oci.ErrConflict.Because("%s:%s has signatures or attestations that %s lacks, and would lose them: delete that tag first, or attach the new ones there", p.to, tag, p.from)
		}
	}
	if err := p.addImage(ctx, d); err != nil {
		return err
	}
	p.tags[d] = append(p.tags[d], metadata.PromotedTag{Name: tag, Replaces: &old.Digest})
	return nil
}

// listEntries returns the set of a manifest's layer and child descriptors, each as raw JSON. Digests alone
// would not distinguish the entries, because cosign stores a signature in the annotations of a layer.
func (p *promotionPlan) listEntries(ctx context.Context, repo string, d digest.Digest) (map[string]bool, error) {
	_, body, err := p.loadManifest(ctx, repo, d)
	if err != nil {
		return nil, err
	}
	var lists struct{ Layers, Manifests []json.RawMessage }
	err = json.Unmarshal(body, &lists)
	entries := map[string]bool{}
	for _, entry := range slices.Concat(lists.Layers, lists.Manifests) {
		entries[string(entry)] = true
	}
	return entries, err
}

func containsAll(set, subset map[string]bool) bool {
	for entry := range subset {
		if !set[entry] {
			return false
		}
	}
	return true
}
