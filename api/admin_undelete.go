package api

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"slices"
	"time"

	"github.com/gorilla/mux"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// previewUndelete handles GET /flotilla/v1/undelete?repo=&ref=&since=.
func (s *server) previewUndelete(w http.ResponseWriter, r *http.Request) error {
	result, plan, err := s.planUndelete(r)
	if err != nil {
		return err
	}
	if _, err := s.dropRefusedTags(r, plan, &result); err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, result)
}

// undelete handles POST /flotilla/v1/undelete?repo=&ref=&since=.
func (s *server) undelete(w http.ResponseWriter, r *http.Request) error {
	result, err := s.undeleteSelected(w, r)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, result)
}

func (s *server) planUndelete(r *http.Request) (result admin.Undeletion, plan metadata.Undeletion, err error) {
	q := admin.UndeleteQuery{Repository: mux.Vars(r)["name"], Reference: mux.Vars(r)["reference"]}
	if text := r.URL.Query().Get("since"); text != "" {
		if q.Since, err = time.Parse(time.RFC3339, text); err != nil {
			return result, plan, oci.ErrUnsupported.Because("since must be a time such as 2026-12-18T17:00:00Z")
		}
	}
	return s.Admin.Undeleter.PlanUndelete(r.Context(), q)
}

// undeleteSelected brings back what the request selects. Beside the right to push, that takes the right to list,
// because the result names tags. An image or blob also takes the right to delete: it may have been deleted to hide it.
func (s *server) undeleteSelected(w http.ResponseWriter, r *http.Request) (result admin.Undeletion, _ error) {
	repo := mux.Vars(r)["name"]
	state := requestStateFrom(r)
	// require checks a further right now, and adds it to those that publish checks again before the commit.
	require := func(act auth.Action) error {
		if state.isOperator {
			return nil
		}
		checkEarlierRights := state.authorize
		state.authorize = func() error {
			if err := callIfSet(checkEarlierRights); err != nil {
				return err
			}
			return s.addAuthChallenge(w, r, s.Auth.Allow(state.principal, repo, act), requiredTokenScope(repo, act))
		}
		return state.authorize()
	}
	hasProgress := false
	err := s.publish(r, []string{repo}, func() (p publication, err error) {
		if err := require(auth.List); err != nil {
			return p, err
		}
		var plan metadata.Undeletion
		if result, plan, err = s.planUndelete(r); err != nil {
			return p, err
		}
		if len(plan.Manifests)+len(plan.Blobs) > 0 {
			if err := require(auth.Delete); err != nil {
				return p, err
			}
		}
		if len(plan.Blobs) > 0 { // a blob returns as an upload would
			if err := s.Admin.Quotas.CheckUpload(r.Context(), plan.Repo); err != nil {
				return p, err
			}
		}
		p, err = s.dropRefusedTags(r, plan, &result)
		hasProgress = len(p.images)+len(plan.Blobs) > 0
		return p, err
	})
	if err != nil {
		return result, err
	}
	var names []string
	for _, image := range result.Images[:min(len(result.Images), maxAuditedNames)] {
		names = append(names, repo+"@"+image.Digest.String())
	}
	state.auditAttrs = append(state.auditAttrs, slog.Any("undeleted", names), slog.Int("imageCount", len(result.Images)))
	if len(result.Refused) == 0 || (result.More && hasProgress) { // the last request of a series finds the same tags
		return result, nil
	}
	first := result.Refused[0]
	return result, oci.ErrDenied.Because("tags that could not be restored: %d, such as %s; their images and the other tags were restored: %s",
		len(result.Refused), first.Name, first.Reason)
}

// dropRefusedTags returns the publication of plan without the tags that publish would refuse, and moves those to
// result.Refused. Their images still return, so that they can be signed, or tagged when their block is lifted.
func (s *server) dropRefusedTags(r *http.Request, plan metadata.Undeletion, result *admin.Undeletion) (publication, error) {
	p, err := s.describeUndeletion(r, plan)
	if err != nil {
		return p, err
	}
	// Each check may cost a round trip to the leader, and usually no tag is refused.
	if len(p.tags) > 1 && s.checkRequirements(r.Context(), p) == nil {
		return p, nil
	}

	attached := map[digest.Digest][]metadata.TagTarget{}
	for _, t := range p.tags {
		subject := oci.SubjectOfTag(t.Tag, t.Digest)
		attached[subject] = append(attached[subject], t)
	}
	isRefused := map[string]bool{}
	for _, t := range p.tags {
		single := p
		single.tags = append([]metadata.TagTarget{t}, attached[t.Digest]...)
		if denied, ok := errors.AsType[*oci.Error](s.checkRequirements(r.Context(), single)); ok && errors.Is(denied, oci.ErrDenied) {
			isRefused[t.Tag] = true
			result.Refused = append(result.Refused, admin.UnchangedTag{Name: t.Repo + ":" + t.Tag, Reason: denied.Message})
		}
	}
	if len(isRefused) == 0 {
		return p, nil
	}
	for i, image := range result.Images {
		result.Images[i].Tags = slices.DeleteFunc(image.Tags, func(tag string) bool { return isRefused[tag] })
	}
	plan.Tags = slices.DeleteFunc(plan.Tags, func(tag metadata.TagDetails) bool { return isRefused[tag.Name] })
	return s.describeUndeletion(r, plan)
}

// describeUndeletion returns the publication that carries out plan.
func (s *server) describeUndeletion(r *http.Request, plan metadata.Undeletion) (p publication, _ error) {
	p.commit = func(ctx context.Context, _ time.Time, _ tagPredicate) error { // it moves no tag
		if len(plan.Manifests)+len(plan.Tags)+len(plan.Blobs) == 0 {
			return nil
		}
		return s.Catalog.Undelete(ctx, plan)
	}
	charge := quotaCharge{repo: plan.Repo}
	isPublished := map[digest.Digest]bool{}
	load := metadata.NewLoader(deletedManifests{s.Catalog}, plan.Repo, s.limitManifestReads(r)(metadata.NewBodyReader(s.Blobs.Open)))
	for _, d := range plan.Manifests {
		m, body, err := load(r.Context(), d)
		if err != nil {
			return p, err
		}
		p.images = append(p.images, publishedImage{repo: plan.Repo, digest: d, manifest: m, body: body})
		charge.manifests = append(charge.manifests, m)
		isPublished[d] = true
	}
	p.added = charge.manifests
	p.loadAdded = load
	for _, tag := range plan.Tags {
		p.tags = append(p.tags, metadata.TagTarget{Repo: plan.Repo, Tag: tag.Name, Digest: tag.Digest, Set: tag.Set})
		if !isPublished[tag.Digest] {
			p.images = append(p.images, publishedImage{repo: plan.Repo, digest: tag.Digest})
			isPublished[tag.Digest] = true
		}
	}
	if len(plan.Manifests) > 0 {
		p.charges = []quotaCharge{charge}
	}
	if len(p.images) > 0 && len(plan.Manifests)+len(plan.Blobs) > 0 {
		p.linkCached = func() error { return s.Catalog.RelinkDeleted(r.Context(), plan) }
	}
	return p, nil
}

// deletedManifests lets metadata.NewLoader read manifests whose deletion can be undone.
type deletedManifests struct{ catalog *metadata.Catalog }

func (d deletedManifests) ManifestHere(repo string, id digest.Digest) (m metadata.Manifest, err error) {
	err = d.catalog.ViewTags(func(view *metadata.TagView) (err error) {
		m, err = view.DeletedBody(repo, id)
		return err
	})
	return m, err
}

// describeManifestFate returns admin.TagChange.BeforeIs for the manifest d, which may be empty.
func describeManifestFate(catalog *metadata.Catalog, repo string, d digest.Digest) (fate string) {
	if d == "" {
		return ""
	}
	_ = catalog.ViewTags(func(view *metadata.TagView) error { // after an error, the fate is not known
		if isStored, err := view.HasManifest(repo, d); isStored || err != nil {
			return err
		}
		isDeleted, err := view.IsDeleted(repo, d)
		if isDeleted {
			fate = admin.ImageDeleted
		} else if err == nil {
			fate = admin.ImageGone
		}
		return err
	})
	return fate
}

// deletedParts tells what has become of deleted manifests and blobs. It reads each repository once.
type deletedParts struct {
	catalog *metadata.Catalog
	imageOf map[string]map[digest.Digest]digest.Digest // by repository, then by deleted manifest; "" for an image
	blobs   map[string]map[digest.Digest]time.Time     // by repository; see TagView.DeletedBlobs
}

func newDeletedParts(catalog *metadata.Catalog) *deletedParts {
	return &deletedParts{catalog, map[string]map[digest.Digest]digest.Digest{}, map[string]map[digest.Digest]time.Time{}}
}

// describeFate returns admin.TagChange.BeforeIs for a change.
func (p *deletedParts) describeFate(c metadata.NameChange) string {
	if c.Kind != metadata.BlobDeleted {
		return describeManifestFate(p.catalog, c.Repository, c.Before)
	}
	if _, err := p.catalog.BlobHere(c.Repository, c.Before); !errors.Is(err, oci.ErrBlobUnknown) {
		return ""
	}
	blobs, isLoaded := p.blobs[c.Repository]
	if !isLoaded {
		if err := p.catalog.ViewTags(func(view *metadata.TagView) (err error) {
			blobs, err = view.DeletedBlobs(c.Repository)
			return err
		}); err != nil {
			return ""
		}
		p.blobs[c.Repository] = blobs
	}
	if blobs[c.Before].IsZero() {
		return admin.ImageGone
	}
	return admin.ImageDeleted
}

// findImage returns admin.TagChange.PartOf for a change. A manifest that had a tag of its own is an image.
func (p *deletedParts) findImage(c metadata.NameChange) (image digest.Digest) {
	if c.Kind != metadata.ManifestDeleted {
		return ""
	}
	imageOf := p.load(c.Repository)
	if _, isDeleted := imageOf[c.Before]; !isDeleted {
		return ""
	}
	image = imageOf[c.Before]
	for _, tag := range c.Tags {
		image = oci.SubjectOfTag(tag, c.Before)
		if _, isDeleted := imageOf[image]; !isDeleted {
			return ""
		}
	}
	return image
}

func (p *deletedParts) load(repo string) map[digest.Digest]digest.Digest {
	if imageOf, isLoaded := p.imageOf[repo]; isLoaded {
		return imageOf
	}
	var all []metadata.DeletedManifest
	_ = p.catalog.ViewTags(func(view *metadata.TagView) (err error) { // after an error, parts are shown as images
		all, err = view.DeletedManifests(repo)
		return err
	})
	imageOf := make(map[digest.Digest]digest.Digest, len(all))
	for _, m := range all {
		imageOf[m.Digest] = ""
	}
	for _, m := range all {
		if _, isDeleted := imageOf[m.Subject]; isDeleted {
			imageOf[m.Digest] = m.Subject
		}
		for _, ref := range m.References {
			if _, isDeleted := imageOf[ref]; isDeleted {
				imageOf[ref] = m.Digest
			}
		}
	}
	p.imageOf[repo] = imageOf
	return imageOf
}

// isDeletedTag reports whether the last change of a tag was its deletion from the manifest d.
func (s *server) isDeletedTag(repo, tag string, d digest.Digest) bool {
	var set time.Time
	err := s.Catalog.ViewTags(func(view *metadata.TagView) (err error) {
		set, err = view.DeletedTagTime(repo, tag, d)
		return err
	})
	return err == nil && !set.IsZero()
}

// explainIfDeleted adds the remedy to the error for an unknown manifest d, if its deletion can be undone.
func (s *server) explainIfDeleted(err error, repo string, d digest.Digest) error {
	if !oci.IsManifestUnknown(err) || describeManifestFate(s.Catalog, repo, d) != admin.ImageDeleted {
		return err
	}
	return oci.ErrManifestUnknown.Because("the image is deleted; restore it with flotilla undelete %s@%s", repo, d)
}

// isAllowedOrOperator reports whether the sender may do act in repo, or has the mesh's secret.
func (s *server) isAllowedOrOperator(r *http.Request, repo string, act auth.Action) bool {
	state := requestStateFrom(r)
	return state.isOperator || s.Auth.Allow(state.principal, repo, act) == nil
}
