package api

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// publication is one transaction that stores manifests or sets tags. A handler describes it, and publish
// decides whether it may happen.
type publication struct {
	// tags are all that commit sets. added are the manifests that it brings beside them and that may hold their
	// signatures, and loadAdded reads these; see Verifier.
	tags      []metadata.TagTarget
	added     []oci.Manifest
	loadAdded oci.ManifestLoader
	// images must be complete and durable before the commit.
	images []publishedImage
	// charges is the space that the publication adds to one repository, and the last has all its manifests. A tag on a stored
	// manifest adds nothing.
	charges []quotaCharge
	// linkCached, if set, links the blobs that the images have only as cached content of an upstream, or that
	// their deletion has unlinked.
	linkCached func() error
	// storeBody, if set, stores a manifest that is too large for the Raft log. It may be called again.
	storeBody func() error
	// commit writes the transaction, which must not move a tag for which isImmutable is true. placed is
	// the log's time before storeBody.
	commit func(ctx context.Context, placed time.Time, isImmutable tagPredicate) error
}

type tagPredicate func(repo, tag string) bool

// quotaCharge is a set of manifests that must fit into the quotas of repo; see Quotas.CheckManifests.
type quotaCharge struct {
	repo           string
	manifests      []oci.Manifest
	areAttachments bool
}

// publish is the only path on which a request sets a tag or stores a manifest. repos are the resolved names
// of the repositories that it changes. describe runs only for a sender who may change them.
//
// A request can wait for hours, for its body or for a second zone. So quotas, access, blocks and immutability are
// decided just before the commit.
//
// The exemptions: a restore and a recall ignore quotas, and a mesh that allows sparse images accepts absent blobs.
func (s *server) publish(r *http.Request, repos []string, describe func() (publication, error)) error {
	if err := s.authorizePublication(r, repos); err != nil {
		return err
	}
	if err := oci.AwaitRoom(r.Context(), "", 0, s.Room(), s.Room); err != nil { // metadata also needs disk space, from the reserve that blobs leave free
		return err
	}
	p, err := describe()
	if err != nil {
		return err
	}
	if err := s.checkQuotas(r, p.charges); err != nil {
		return err
	}
	if err := callIfSet(p.linkCached); err != nil {
		return err
	}
	confirmer := imageConfirmer{catalog: s.Catalog, blobs: s.Blobs, limitRead: s.limitManifestReads(r)}
	lacksBlobs, err := confirmer.confirm(r.Context(), p.images)
	if err != nil {
		return err
	}
	if err := s.checkRequirements(r.Context(), p); err != nil { // after the wait, in which a key may have been removed
		return err
	}
	storeBody := func() error { return callIfSet(p.storeBody) }
	commit := func(placed time.Time) error {
		if err := s.authorizePublication(r, repos); err != nil {
			return err
		}
		if err := s.checkUnblocked(r.Context(), p); err != nil {
			return err
		}
		return p.commit(contextWithActor(r), placed, func(repo, tag string) bool {
			return requestStateFrom(r).keepsExistingTags || s.Auth.Immutable(repo, tag)
		})
	}
	err = s.commitWithinQuotas(r, p.charges, func() error { return metadata.StoreAndCommit(s.Catalog.LogTime, storeBody, storeBody, commit) })
	if err == nil && lacksBlobs { // they may have been linked between the check and the commit
		_, err = confirmer.confirm(r.Context(), p.images)
	}
	return err
}

func callIfSet(step func() error) error {
	if step == nil {
		return nil
	}
	return step()
}

// authorizePublication returns nil if repos accept pushes, even of an operator, and the sender has the
// rights that its route requires.
func (s *server) authorizePublication(r *http.Request, repos []string) error {
	for _, repo := range repos {
		if err := s.checkMirrorAllowsPush(repo, auth.Push); err != nil {
			return err
		}
	}
	return recheckAuthorization(r)
}

func (s *server) checkQuotas(r *http.Request, charges []quotaCharge) error {
	if requestStateFrom(r).ignoresQuotas {
		return nil
	}
	for _, c := range charges {
		if err := s.Admin.Quotas.CheckManifests(r.Context(), c.repo, c.manifests, c.areAttachments); err != nil {
			return err
		}
	}
	return nil
}

// commitWithinQuotas calls commit unless other requests have used up the room since checkQuotas.
func (s *server) commitWithinQuotas(r *http.Request, charges []quotaCharge, commit func() error) error {
	if len(charges) == 0 || requestStateFrom(r).ignoresQuotas {
		return commit()
	}
	all := charges[len(charges)-1]
	return s.Admin.Quotas.Reserve(r.Context(), all.repo, all.manifests, func() error { return s.checkQuotas(r, charges) }, commit)
}

// describeManifestPut returns the publication that stores m in repo, with these tags.
func (s *server) describeManifestPut(r *http.Request, repo string, m oci.Manifest, body []byte, tags []string) publication {
	p := publication{images: []publishedImage{{repo: repo, digest: m.Digest, manifest: m, body: body}}}
	put := metadata.Put{Repo: repo, Tags: tags, Manifest: m, Body: body, TagsSet: requestStateFrom(r).tagsSet}
	for _, tag := range tags {
		p.tags = append(p.tags, metadata.TagTarget{Repo: repo, Tag: tag, Digest: m.Digest, Set: put.TagsSet})
	}
	if len(body) > s.Catalog.InlineLimit() {
		put.Body = nil
		p.storeBody = func() error { return s.Blobs.Put(r.Context(), m.Digest, m.Size, bytes.NewReader(body)) }
	}
	p.commit = func(ctx context.Context, placed time.Time, isImmutable tagPredicate) error {
		put.Placed = placed
		put.ImmutableTags = slices.DeleteFunc(slices.Clone(tags), func(tag string) bool { return !isImmutable(repo, tag) })
		return s.Catalog.PutManifest(ctx, put)
	}
	return p
}

// errUnverified distinguishes a refusal by the Verifier or a block from that of an immutable tag.
var errUnverified = errors.New("verify the image")

// checkRequirements refuses a publication that tags an image which is blocked, or lacks a required signature.
func (s *server) checkRequirements(ctx context.Context, p publication) error {
	if err := s.checkUnblocked(ctx, p); err != nil {
		return err
	}
	if err := s.Admin.Verifier.CheckTags(ctx, p.tags, p.added, p.loadAdded); err != nil {
		return fmt.Errorf("%w: %w", errUnverified, err)
	}
	return nil
}
