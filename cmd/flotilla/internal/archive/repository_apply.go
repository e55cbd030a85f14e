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
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Apply restores the repository in the order of a push: each manifest after what it references,
// and the tags last. So a tag never names an incomplete image, and it has its signatures. Content
// that cannot be restored goes into Failed, and its tags get TagSkip. After an error, a new plan
// completes the restore. onProgress receives the number of blobs and manifests that are done.
func (r *RepositoryRestore) Apply(ctx context.Context, onProgress func(done int)) error {
	contents := slices.Concat(slices.Sorted(maps.Keys(r.backup.Manifests)), slices.Sorted(maps.Keys(r.backup.Blobs)))
	for batch := range slices.Chunk(contents, bucketTransfers) {
		if err := r.restoreBlobs(ctx, batch); err != nil {
			return err
		}
		for _, d := range batch {
			if err := r.restoreContent(ctx, d); err != nil {
				return err
			}
			onProgress(len(r.isRestored))
		}
	}
	for _, isAttachment := range []bool{true, false} {
		for _, tag := range r.listTagsOldestFirst() {
			if isAttachment != (oci.SubjectOfTag(tag.Tag, tag.Digest) != "") {
				continue
			}
			if err := r.restoreTag(ctx, tag); err != nil {
				return fmt.Errorf("restore the tag %s: %w", tag.Tag, err)
			}
		}
	}
	return r.restoreTagStacks(ctx)
}

// restoreTagStacks tells the tags their earlier images.
func (r *RepositoryRestore) restoreTagStacks(ctx context.Context) error {
	for _, tag := range r.Tags {
		for _, part := range r.stacks[tag.Tag] {
			err := r.mesh.RestoreTagStack(ctx, r.Repository, admin.RestoredTagStack{Tag: tag.Tag, Stack: part})
			if err != nil {
				return fmt.Errorf("restore the earlier images of the tag %s: %w", tag.Tag, err)
			}
		}
	}
	return nil
}

// listTagsOldestFirst returns the tags in the order in which they were originally set, so that the
// history of the mesh has them in that order too.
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

// restoreContent restores d once, as a blob, as a manifest or as both, and records the outcome. A
// digest that the backup's repository lacks, such as a foreign layer, counts as restored. The caller has passed d to
// restoreBlobs.
func (r *RepositoryRestore) restoreContent(ctx context.Context, d digest.Digest) (err error) {
	_, isBlob := r.backup.Blobs[d]
	_, isManifest := r.backup.Manifests[d]
	if _, isTried := r.isRestored[d]; isTried || (!isBlob && !isManifest) {
		return nil
	}
	r.isRestored[d] = false // ends a cycle, which only a forged backup can have
	err = r.blobErrors[d]
	if isManifest && err == nil {
		err = r.restoreManifest(ctx, d)
	}
	switch {
	case err == nil:
		r.isRestored[d] = true
	case errors.As(err, new(unrestorableError)):
		r.Failed = append(r.Failed, admin.MissingBlob{Digest: d, Reason: err.Error()})
	case !errors.Is(err, errLacksPart):
		return err
	}
	return nil
}

// restoreBlobs restores those of ds that are blobs and have not been tried, several at once, and fills r.blobErrors.
func (r *RepositoryRestore) restoreBlobs(ctx context.Context, ds []digest.Digest) error {
	var blobs []digest.Digest
	for _, d := range ds {
		_, isBlob := r.backup.Blobs[d]
		if _, isTried := r.blobErrors[d]; isBlob && !isTried {
			r.blobErrors[d] = nil
			blobs = append(blobs, d)
		}
	}
	var mu sync.Mutex // guards r.blobErrors
	return r.source.transfers().transferEach(ctx, blobs, nil, func(ctx context.Context, d digest.Digest) error {
		err := r.restoreBlob(ctx, d)
		if !errors.As(err, new(unrestorableError)) {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		r.blobErrors[d] = err
		return nil
	})
}

// restoreBlob uploads d, unless the mesh still has its bytes.
func (r *RepositoryRestore) restoreBlob(ctx context.Context, d digest.Digest) error {
	relinkErr := r.mesh.RelinkBlob(ctx, r.Repository, d)
	if relinkErr == nil {
		return nil
	}
	err := SendSteadily(ctx,
		func(ctx context.Context, w io.Writer) error { return r.copyBlob(ctx, w, d) },
		func(content io.Reader) error { return r.mesh.RestoreBlob(ctx, r.Repository, d, content) })
	if errors.Is(err, errNotInSource) {
		if status := client.StatusCode(relinkErr); status == http.StatusNotFound {
			return unrestorableError{errors.New("neither the backup nor the mesh has this blob")}
		} else if status == http.StatusServiceUnavailable || status == http.StatusBadRequest {
			return unrestorableError{fmt.Errorf("the backup lacks this blob, and the mesh cannot supply it now: %w", relinkErr)}
		}
		err = relinkErr
	}
	if refusal := (*client.Error)(nil); errors.As(err, &refusal) && refusal.Code == oci.ErrDigestInvalid.Code {
		return unrestorableError{errors.New("this blob is damaged in the backup")}
	}
	if err != nil {
		return fmt.Errorf("restore the blob %s: %w", d, err)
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

// restoreManifest stores the manifest d without a tag, after everything that it references.
func (r *RepositoryRestore) restoreManifest(ctx context.Context, d digest.Digest) error {
	if err := r.restoreBlobs(ctx, r.backup.Manifests[d].References); err != nil {
		return err
	}
	lacksPart := false
	for _, part := range r.backup.Manifests[d].References {
		if err := r.restoreContent(ctx, part); err != nil {
			return err
		}
		isRestored, isTried := r.isRestored[part]
		lacksPart = lacksPart || (isTried && !isRestored)
	}
	if lacksPart {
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
		r.Failed = append(r.Failed, admin.MissingBlob{Digest: tag.Digest, Reason: err.Error()})
		tag.Action = TagRefused
		err = nil
	}
	return err
}
