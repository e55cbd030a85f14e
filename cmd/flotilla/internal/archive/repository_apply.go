package archive

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/bulk"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// partsPerBatch is about how many blobs and manifests are restored before their tags. Small repositories share a batch,
// and so their round trips.
const partsPerBatch = 4096

// ApplyPlans restores repositories in the order of a push: each manifest after what it references,
// and the tags last. So a tag never names an incomplete image, and it has its signatures. Content
// that cannot be restored goes into Failed, and its tags get TagSkip. After an error, new plans
// complete the restore. onProgress receives the number of blobs and manifests that are done, in one call at a time.
func ApplyPlans(ctx context.Context, plans []*RepositoryRestore, onProgress func(done int)) error {
	run := &restoreRun{sender: bulk.NewSender(client.IsOverload), onProgress: onProgress}
	for len(plans) > 0 {
		count := 0
		for parts := 0; count < len(plans) && parts < partsPerBatch; count++ {
			parts += plans[count].Blobs + plans[count].Manifests
		}

		if err := run.applyBatch(ctx, plans[:count]); err != nil {
			return err
		}
		plans = plans[count:]
	}
	return nil
}

// restoreRun is one call of ApplyPlans.
type restoreRun struct {
	sender *bulk.Sender

	mu         sync.Mutex // guards done, and the calls of onProgress
	done       int
	onProgress func(done int)
}

// part is a blob or a manifest of a repository.
type part struct {
	plan   *RepositoryRestore
	digest digest.Digest
}

func (run *restoreRun) applyBatch(ctx context.Context, plans []*RepositoryRestore) error {
	// A blob that several repositories share is uploaded for the first, and is then in the mesh for the others.
	var blobs, sharedBlobs, manifests []part
	isListed := map[digest.Digest]bool{}
	for _, plan := range plans {
		for _, d := range slices.Sorted(maps.Keys(plan.backup.Blobs)) {
			if isListed[d] {
				sharedBlobs = append(sharedBlobs, part{plan, d})
			} else {
				blobs = append(blobs, part{plan, d})
			}
			if len(plans) > 1 {
				isListed[d] = true
			}
		}
		for _, d := range slices.Sorted(maps.Keys(plan.backup.Manifests)) {
			manifests = append(manifests, part{plan, d})
		}
	}

	for _, list := range [][]part{blobs, sharedBlobs} {
		for chunk := range slices.Chunk(list, partsPerBatch) {
			if err := run.restoreBlobs(ctx, chunk); err != nil {
				return err
			}
		}
	}
	if err := run.restoreManifests(ctx, manifests); err != nil {
		return err
	}
	if err := run.restoreTags(ctx, plans); err != nil {
		return err
	}

	for _, plan := range plans {
		slices.SortStableFunc(plan.Failed, func(a, b admin.MissingBlob) int { return cmp.Compare(a.Digest, b.Digest) })
	}
	return nil
}

// finish records the outcome of p. It returns err if that must end the restore.
func (run *restoreRun) finish(p part, err error) error {
	switch {
	case errors.As(err, new(unrestorableError)):
		p.plan.addFailure(p.digest, err)
	case err != nil && !errors.Is(err, errLacksPart):
		return fmt.Errorf("%s: %w", p.plan.Repository, err)
	}

	p.plan.mu.Lock()
	p.plan.isRestored[p.digest] = err == nil
	p.plan.mu.Unlock()

	run.mu.Lock()
	defer run.mu.Unlock()
	run.done++
	run.onProgress(run.done)
	return nil
}

func (r *RepositoryRestore) addFailure(d digest.Digest, reason error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.Failed = append(r.Failed, admin.MissingBlob{Digest: d, Reason: reason.Error()})
}

// hasFailed is false for a digest that the backup's repository lacks, such as a foreign layer.
func (r *RepositoryRestore) hasFailed(d digest.Digest) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	isRestored, isTried := r.isRestored[d]
	return isTried && !isRestored
}

// plannedTag is a tag of a repository.
type plannedTag struct {
	plan *RepositoryRestore
	*TagRestore
}

// restoreTags sets the tags of attachments, and then those of images. The newest of each repository goes last, so that its
// history and its webhooks end as they did.
func (run *restoreRun) restoreTags(ctx context.Context, plans []*RepositoryRestore) error {
	var attachments, older, newest []plannedTag
	for _, plan := range plans {
		var images []plannedTag
		for _, tag := range plan.listTagsOldestFirst() {
			if oci.SubjectOfTag(tag.Tag, tag.Digest) != "" {
				attachments = append(attachments, plannedTag{plan, tag})
			} else {
				images = append(images, plannedTag{plan, tag})
			}
		}

		last := max(len(images)-1, 0)
		older = append(older, images[:last]...)
		newest = append(newest, images[last:]...)
	}

	shareOf := func(t plannedTag) int64 { return part{t.plan, t.Digest}.manifestShare() }
	for _, wave := range [][]plannedTag{attachments, older, newest} {
		err := bulk.Send(ctx, run.sender, wave, shareOf, func(ctx context.Context, t plannedTag) error {
			if err := t.plan.restoreTag(ctx, t.TagRestore); err != nil {
				return fmt.Errorf("%s: restore the tag %s: %w", t.plan.Repository, t.Tag, err)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}

	return bulk.Send(ctx, run.sender, slices.Concat(attachments, older, newest), nil, func(ctx context.Context, t plannedTag) error {
		return t.plan.restoreTagStack(ctx, t.Tag)
	})
}

// restoreTagStack tells a tag its earlier images.
func (r *RepositoryRestore) restoreTagStack(ctx context.Context, tag string) error {
	for _, part := range r.stacks[tag] {
		err := r.mesh.RestoreTagStack(ctx, r.Repository, admin.RestoredTagStack{Tag: tag, Stack: part})
		if err != nil {
			return fmt.Errorf("%s: restore the earlier images of the tag %s: %w", r.Repository, tag, err)
		}
	}
	return nil
}

// listTagsOldestFirst returns the tags in the order in which they were originally set.
func (r *RepositoryRestore) listTagsOldestFirst() (tags []*TagRestore) {
	for i := range r.Tags {
		tags = append(tags, &r.Tags[i])
	}
	slices.SortStableFunc(tags, func(a, b *TagRestore) int { return cmp.Compare(r.backup.TagTimes[a.Tag], r.backup.TagTimes[b.Tag]) })
	return tags
}

// unrestorableError is the reason why one blob or manifest cannot be restored. Other errors end the
// restore, because they would affect all that follows.
type unrestorableError struct{ error }

// errLacksPart means that a manifest references content that could not be restored.
var errLacksPart = errors.New("a part of the image is missing")

// blobRestore is a blob on its way into a repository.
type blobRestore struct {
	part
	relinkErr error // why the blob must be uploaded
}

// restoreBlobs links the blobs whose bytes the mesh still has, and uploads the others.
func (run *restoreRun) restoreBlobs(ctx context.Context, parts []part) error {
	var blobs []*blobRestore
	for _, p := range parts {
		blobs = append(blobs, &blobRestore{part: p})
	}

	// The node reads and writes a blob that it links again, so it gets few large ones at once.
	shareOf := func(b *blobRestore) int64 { return min(b.plan.backup.Blobs[b.digest], bulk.MaxHeldSize) }
	err := bulk.Send(ctx, run.sender, blobs, shareOf, func(ctx context.Context, b *blobRestore) error {
		b.relinkErr = b.plan.mesh.RelinkBlob(ctx, b.plan.Repository, b.digest)
		if b.relinkErr == nil || client.IsOverload(b.relinkErr) {
			return run.finishBlob(b, b.relinkErr)
		}
		return nil
	})
	if err != nil {
		return err
	}

	read := func(ctx context.Context, b *blobRestore, store bulk.StoreFunc) error {
		size, _ := b.plan.source.StatBlob(b.digest)
		err := SendSteadily(ctx,
			func(ctx context.Context, w io.Writer) error { return b.plan.copyBlob(ctx, w, b.digest) },
			func(content io.Reader) error { return store(content, size) })
		if err != nil {
			return run.finishBlob(b, err)
		}
		return nil
	}
	upload := func(ctx context.Context, b *blobRestore, content io.Reader) error {
		return run.finishBlob(b, b.plan.mesh.RestoreBlob(ctx, b.plan.Repository, b.digest, content))
	}
	blobs = slices.DeleteFunc(blobs, func(b *blobRestore) bool { return b.relinkErr == nil })
	return bulk.Upload(ctx, run.sender, parts[0].plan.source.transfers(), blobs, read, upload)
}

func (run *restoreRun) finishBlob(b *blobRestore, err error) error {
	return run.finish(b.part, b.explainFailure(err))
}

// explainFailure returns an unrestorableError if err concerns only this blob.
func (b *blobRestore) explainFailure(err error) error {
	if errors.Is(err, errNotInSource) {
		switch client.StatusCode(b.relinkErr) {
		case http.StatusNotFound:
			return unrestorableError{errors.New("neither the backup nor the mesh has this blob")}
		case http.StatusServiceUnavailable, http.StatusBadRequest:
			return unrestorableError{fmt.Errorf("the backup lacks this blob, and the mesh cannot supply it now: %w", b.relinkErr)}
		}
		err = b.relinkErr
	}
	if refusal := (*client.Error)(nil); errors.As(err, &refusal) && refusal.Code == oci.ErrDigestInvalid.Code {
		return unrestorableError{errors.New("this blob is damaged in the backup")}
	}
	if err != nil {
		return fmt.Errorf("restore the blob %s: %w", b.digest, err)
	}
	return nil
}

var errNotInSource = errors.New("the backup lacks the blob")

func (r *RepositoryRestore) copyBlob(ctx context.Context, w io.Writer, d digest.Digest) error {
	content, err := r.source.OpenBlob(ctx, d)
	if errors.Is(err, fs.ErrNotExist) {
		return errNotInSource
	}
	if err != nil {
		return err
	}
	defer content.Close()
	_, err = io.Copy(w, content)
	return err
}

// restoreManifests stores manifests without tags, each after those that it references.
func (run *restoreRun) restoreManifests(ctx context.Context, manifests []part) error {
	listReferences := func(p part) (references []part) {
		for _, d := range p.plan.backup.Manifests[p.digest].References {
			references = append(references, part{p.plan, d})
		}
		return references
	}

	for _, wave := range bulk.Waves(manifests, listReferences) {
		err := bulk.Send(ctx, run.sender, wave, part.manifestShare, func(ctx context.Context, p part) error {
			return run.finish(p, p.plan.restoreManifest(ctx, p.digest))
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// manifestShare returns the share of the budget for sending the manifest p.
func (p part) manifestShare() int64 {
	if body := p.plan.backup.Manifests[p.digest].Body; body != nil {
		return bulk.ManifestShare(int64(len(body)))
	}
	size, _ := p.plan.source.StatBlob(p.digest)
	return max(bulk.ManifestShare(size), bulk.MaxHeldSize) // the source gets few reads at once
}

// restoreManifest stores the manifest d without a tag, unless something that it references has failed.
func (r *RepositoryRestore) restoreManifest(ctx context.Context, d digest.Digest) error {
	// The same digest may have failed as a blob.
	if r.hasFailed(d) || slices.ContainsFunc(r.backup.Manifests[d].References, r.hasFailed) {
		return errLacksPart
	}

	m, err := r.readManifest(ctx, d)
	if err != nil {
		return err
	}
	switch err := r.mesh.RestoreManifest(ctx, r.Repository, m); {
	case client.StatusCode(err) == http.StatusBadRequest:
		return unrestorableError{fmt.Errorf("the mesh refuses this manifest: %w", err)}
	case err != nil:
		return fmt.Errorf("restore the manifest %s: %w", d, err)
	}
	return nil
}

// readManifest returns the manifest d from the backup's metadata. A manifest that is too large for the
// metadata is read from the backup's blobs.
func (r *RepositoryRestore) readManifest(ctx context.Context, d digest.Digest) (client.RestoredManifest, error) {
	stored := r.backup.Manifests[d]
	m := client.RestoredManifest{Digest: d, MediaType: stored.MediaType, Body: stored.Body}
	if m.Body != nil {
		return m, nil
	}
	content, err := r.source.OpenBlob(ctx, d)
	if errors.Is(err, fs.ErrNotExist) {
		return m, unrestorableError{errors.New("this large manifest is stored as a blob, which the backup lacks")}
	}
	if err != nil {
		return m, err
	}
	defer content.Close()
	var body bytes.Buffer
	if err = copyVerified(&body, io.LimitReader(content, oci.MaxManifest), d); errors.Is(err, errDamaged) {
		err = unrestorableError{errors.New("this manifest is damaged in the backup")}
	}
	m.Body = body.Bytes()
	return m, err
}

// undatedTagTime is the time of a tag whose backup has none. Such a tag is older than all that have one.
const undatedTagTime = int64(time.Second)

// restoreTag carries out the planned tag.Action, and updates that field to the actual outcome.
func (r *RepositoryRestore) restoreTag(ctx context.Context, tag *TagRestore) error {
	if tag.Action == TagKeep || tag.Action == TagImmutable {
		return nil
	}
	if !r.isRestored[tag.Digest] {
		tag.Action = TagSkip
	}
	if tag.Action != TagCreate && tag.Action != TagMove {
		return nil
	}
	m, err := r.readManifest(ctx, tag.Digest)
	if err != nil {
		return err
	}
	m.Tag = tag.Tag
	m.Overwrite = tag.Action == TagMove
	m.TagSet = time.Unix(0, max(r.backup.TagTimes[tag.Tag], undatedTagTime))
	err = r.mesh.RestoreManifest(ctx, r.Repository, m)
	if client.StatusCode(err) == http.StatusConflict { // it was pushed, or became immutable, after the plan was made
		tag.Action = TagKeep
		err = nil
	} else if client.StatusCode(err) == http.StatusForbidden {
		r.addFailure(tag.Digest, err)
		tag.Action = TagRefused
		err = nil
	}
	return err
}
