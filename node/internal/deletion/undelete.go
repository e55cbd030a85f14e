package deletion

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// togetherWithin is how long before an image its tags and attachments may have been deleted, and still return
// with it. Clients delete them one by one, and first. A signature that was withdrawn earlier stays deleted.
const togetherWithin = time.Minute

// PlanUndelete implements api.Undeleter.
func (d *Deleter) PlanUndelete(ctx context.Context, q admin.UndeleteQuery) (result admin.Undeletion, plan metadata.Undeletion, _ error) {
	now, err := d.catalog.SyncTime(ctx)
	if err != nil {
		return result, plan, err
	}
	keep, err := d.catalog.KeepDeleted()
	if err != nil {
		return result, plan, err
	}
	release, err := d.acquirePlanSlot(ctx)
	if err != nil {
		return result, plan, err
	}
	defer release()
	err = d.catalog.ViewTags(func(view *metadata.TagView) error {
		p, err := newUndeletePlan(view, q.Repository, keep)
		if err != nil {
			return err
		}
		switch {
		case strings.Contains(q.Reference, ":"):
			err = p.selectDigest(q.Reference)
		case q.Reference != "":
			err = p.selectTags(q.Reference, q.Since)
		default:
			err = p.selectAll(cmp.Or(q.Since, now.Add(-keep)))
		}
		result, plan = p.result, p.plan
		return err
	})
	return result, plan, err
}

// undeletePlan collects what returns to one repository, image by image.
type undeletePlan struct {
	view *metadata.TagView
	keep time.Duration

	manifests []metadata.DeletedManifest // newest deletion first
	tags      []metadata.DeletedTag      // newest deletion first
	byDigest  map[digest.Digest]metadata.DeletedManifest
	referrers map[digest.Digest][]metadata.DeletedManifest // by subject
	tagsOf    map[digest.Digest][]metadata.DeletedTag      // by the manifest that they named, and by the one that they attached it to
	isPart    map[digest.Digest]bool                       // a deleted manifest lists it, or it is attached to one
	blobs     map[digest.Digest]time.Time                  // the deleted blobs that are not in plan yet

	hasManifest map[digest.Digest]bool // in plan
	hasTag      map[string]bool
	plan        metadata.Undeletion
	result      admin.Undeletion
}

func newUndeletePlan(view *metadata.TagView, repo string, keep time.Duration) (p *undeletePlan, err error) {
	p = &undeletePlan{
		view: view, keep: keep, plan: metadata.Undeletion{Repo: repo}, result: admin.Undeletion{Repository: repo, Images: []admin.UndeletedImage{}},
		byDigest: map[digest.Digest]metadata.DeletedManifest{}, referrers: map[digest.Digest][]metadata.DeletedManifest{},
		tagsOf: map[digest.Digest][]metadata.DeletedTag{}, isPart: map[digest.Digest]bool{}, hasManifest: map[digest.Digest]bool{}, hasTag: map[string]bool{},
	}
	if p.manifests, err = view.DeletedManifests(repo); err != nil {
		return nil, err
	}
	if p.tags, err = view.DeletedTags(repo); err != nil {
		return nil, err
	}
	if p.blobs, err = view.DeletedBlobs(repo); err != nil {
		return nil, err
	}
	slices.SortStableFunc(p.manifests, func(a, b metadata.DeletedManifest) int { return b.Deleted.Compare(a.Deleted) })
	slices.SortStableFunc(p.tags, func(a, b metadata.DeletedTag) int { return b.Deleted.Compare(a.Deleted) })
	for _, m := range p.manifests {
		p.byDigest[m.Digest] = m
	}
	for _, m := range p.manifests {
		if p.isDeleted(m.Subject) {
			p.referrers[m.Subject] = append(p.referrers[m.Subject], m)
			p.isPart[m.Digest] = true
		}
		for _, ref := range m.References {
			p.isPart[ref] = p.isDeleted(ref)
		}
	}
	for _, tag := range p.tags {
		p.tagsOf[tag.Digest] = append(p.tagsOf[tag.Digest], tag)
		if subject := oci.SubjectOfTag(tag.Name, tag.Digest); p.isDeleted(subject) {
			p.tagsOf[subject] = append(p.tagsOf[subject], tag)
			p.isPart[tag.Digest] = true
		}
	}
	return p, nil
}

func (p *undeletePlan) isDeleted(d digest.Digest) bool { return p.byDigest[d].Digest != "" }

// selectDigest selects the deleted manifest or blob whose digest begins with prefix.
func (p *undeletePlan) selectDigest(prefix string) error {
	matches := slices.DeleteFunc(slices.Clone(p.manifests), func(m metadata.DeletedManifest) bool { return !strings.HasPrefix(m.Digest.String(), prefix) })
	blobs := slices.DeleteFunc(p.listBlobs(), func(d digest.Digest) bool { return !strings.HasPrefix(d.String(), prefix) || p.isDeleted(d) })
	if n := len(matches) + len(blobs); n > 1 {
		return oci.ErrDigestInvalid.Because("%.80s matches %d deleted images or blobs; give more of the digest", prefix, n)
	}
	if len(matches) == 1 {
		return p.addImage(matches[0].Digest, nil)
	}
	if len(blobs) == 1 {
		p.addBlob(blobs[0])
		return nil
	}
	if _, err := p.view.ResolveDigest(p.plan.Repo, prefix); err == nil {
		return oci.ErrManifestUnknown.Because("%s@%.80s is not deleted; flotilla history shows how to restore its tags", p.plan.Repo, prefix)
	}
	return oci.ErrManifestUnknown.Because("%s has no deleted image %.80s; %s", p.plan.Repo, prefix, p.describeLimit())
}

func (p *undeletePlan) describeLimit() string {
	return "a deleted image can be restored for " + settings.FormatDuration(p.keep) + ", and not after flotilla gc --deleted"
}

// selectTags selects the deleted tags that match a pattern, with their images.
func (p *undeletePlan) selectTags(pattern string, since time.Time) error {
	selector, err := oci.NewSelector(nil, []string{pattern})
	if err != nil {
		return oci.ErrTagInvalid.Because("%.300s", err)
	}
	err = p.addTags(func(tag metadata.DeletedTag) bool {
		return selector.SelectsTag(tag.Name, "") && !tag.Deleted.Before(since)
	})
	switch {
	case err != nil || len(p.result.Images) > 0:
		return err
	case len(p.result.Gone) > 0:
		return oci.ErrManifestUnknown.Because("the image of %s:%s is gone; %s", p.plan.Repo, p.result.Gone[0], p.describeLimit())
	}
	if exists, err := p.view.HasTag(p.plan.Repo, func(tag string) bool { return tag == pattern }); err != nil {
		return err
	} else if exists {
		return oci.ErrManifestUnknown.Because("%s:%s exists, and undelete moves no tag; flotilla history shows its earlier images", p.plan.Repo, pattern)
	}
	return oci.ErrManifestUnknown.Because("no deleted tag of %s matches %s; flotilla history shows what was deleted, and when", p.plan.Repo, pattern)
}

// selectAll selects every image, blob and tag that was deleted since the given time.
func (p *undeletePlan) selectAll(since time.Time) error {
	for _, areParts := range []bool{false, true} { // most parts have come with their image by the second round
		for _, m := range p.manifests {
			if p.isPart[m.Digest] != areParts || m.Deleted.Before(since) || p.hasManifest[m.Digest] {
				continue
			}
			if err := p.addImage(m.Digest, nil); err != nil {
				return err
			}
		}
	}
	for _, d := range p.listBlobs() { // before the tags, whose images may need them
		if !p.blobs[d].Before(since) {
			p.addBlob(d)
		}
	}
	return p.addTags(func(tag metadata.DeletedTag) bool { return !tag.Deleted.Before(since) })
}

// listBlobs returns the keys of p.blobs, newest deletion first.
func (p *undeletePlan) listBlobs() []digest.Digest {
	return slices.SortedFunc(maps.Keys(p.blobs), func(a, b digest.Digest) int { return cmp.Or(p.blobs[b].Compare(p.blobs[a]), cmp.Compare(a, b)) })
}

// addBlob adds a deleted blob as a result of its own, unless the transaction is full.
func (p *undeletePlan) addBlob(d digest.Digest) {
	p.result.More = p.result.More || p.countNames() == metadata.MaxDeletedAtOnce
	if !p.result.More {
		p.result.Images = append(p.result.Images, admin.UndeletedImage{Digest: d, Blob: true, Deleted: p.blobs[d], Until: p.blobs[d].Add(p.keep)})
		p.takeBlobs(d)
	}
}

// takeBlobs moves those of ds that are deleted blobs into the plan.
func (p *undeletePlan) takeBlobs(ds ...digest.Digest) {
	for _, d := range ds {
		if _, isDeleted := p.blobs[d]; isDeleted {
			p.plan.Blobs = append(p.plan.Blobs, d)
			delete(p.blobs, d)
		}
	}
}

func (p *undeletePlan) countNames() int {
	return len(p.plan.Manifests) + len(p.plan.Tags) + len(p.plan.Blobs)
}

func (p *undeletePlan) addTags(selects func(metadata.DeletedTag) bool) error {
	for _, tag := range p.tags {
		if p.hasTag[tag.Name] || !selects(tag) {
			continue
		}
		if canReturn, err := p.canReturn(tag); err != nil {
			return err
		} else if !canReturn {
			p.result.Gone = append(p.result.Gone, tag.Name)[:min(len(p.result.Gone)+1, admin.MaxListedNames)]
		} else if err := p.addImage(tag.Digest, &tag); err != nil {
			return err
		}
	}
	return nil
}

// canReturn reports whether the manifest of a deleted tag is stored, or can be brought back.
func (p *undeletePlan) canReturn(tag metadata.DeletedTag) (bool, error) {
	if p.isDeleted(tag.Digest) {
		return true, nil
	}
	return p.view.HasManifest(p.plan.Repo, tag.Digest)
}

// addImage adds root with what was deleted with it, and the tag named, which may be nil. An image that no longer
// fits into the transaction is left for the next.
func (p *undeletePlan) addImage(root digest.Digest, named *metadata.DeletedTag) error {
	if p.result.More {
		return nil
	}
	before := p.plan
	image := admin.UndeletedImage{Digest: root}
	addTag := func(tag metadata.DeletedTag) {
		p.plan.Tags = append(p.plan.Tags, tag.TagDetails)
		p.hasTag[tag.Name] = true
		if tag.Digest == root {
			image.Tags = append(image.Tags, tag.Name)
		}
	}
	if named != nil {
		image.Deleted = named.Deleted
		addTag(*named)
	}
	earliest := p.byDigest[root].Deleted.Add(-togetherWithin)
	isAttached := map[digest.Digest]bool{}
	for queue := []digest.Digest{root}; len(queue) > 0; queue = queue[1:] {
		m, isDeleted := p.byDigest[queue[0]]
		if !isDeleted || p.hasManifest[m.Digest] {
			continue
		}
		p.plan.Manifests = append(p.plan.Manifests, m.Digest)
		p.hasManifest[m.Digest] = true
		switch {
		case m.Digest == root:
			image.Deleted, image.Until = m.Deleted, m.Deleted.Add(p.keep)
		case isAttached[m.Digest]:
			image.Attachments++
		default:
			image.Platforms++
		}
		p.takeBlobs(m.References...)
		queue = append(queue, m.References...)
		for _, referrer := range p.referrers[m.Digest] {
			if !referrer.Deleted.Before(earliest) {
				queue = append(queue, referrer.Digest)
				isAttached[referrer.Digest] = true
			}
		}
		for _, tag := range p.tagsOf[m.Digest] {
			if canReturn, err := p.canReturn(tag); err != nil {
				return err
			} else if canReturn && !p.hasTag[tag.Name] && !tag.Deleted.Before(earliest) {
				addTag(tag)
				queue = append(queue, tag.Digest)
				isAttached[tag.Digest] = isAttached[tag.Digest] || tag.Digest != m.Digest
			}
		}
	}
	if p.countNames() <= metadata.MaxDeletedAtOnce {
		p.result.Images = append(p.result.Images, image)
		return nil
	}
	p.plan = before
	p.result.More = true
	if len(p.result.Images) == 0 {
		return oci.ErrTooManyTags.Because("%s has more than %d tags, platforms and attachments; name its platforms one by one", admin.ShortDigest(root), metadata.MaxDeletedAtOnce)
	}
	return nil
}
