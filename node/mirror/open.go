package mirror

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// blobRead is one call of Open. Each step notes here what the later ones need.
type blobRead struct {
	oci.Read
	upstream *upstreamConfig
	request  fetchRequest

	job       *fetchJob // nil if no fetcher was asked
	fetchErr  error     // why no fetcher has supplied the blob; a member may have it all the same
	isFetched bool      // the bytes come from the upstream, and not from an earlier copy
}

// Open implements api.Mirror. A blob that the mesh has is served even if the upstream fails.
func (m *Mirror) Open(ctx context.Context, repo string, d digest.Digest, read oci.Read) (io.ReadSeekCloser, int64, error) {
	u, name, err := m.upstreamFor(repo)
	if err != nil {
		return nil, 0, err
	}
	r := &blobRead{Read: read, upstream: u, request: fetchRequest{Repo: repo, Name: name, Digest: d}}
	if r.IsPassive {
		if f, size, err := m.blobs.OpenFor(ctx, d, r.Read); err == nil {
			return m.authorizeRead(ctx, r, f, size)
		}
		r.IsPassive = false // a blob that the mesh lacks is fetched as for any client
	}

	if err := m.fetchForRead(ctx, r); err != nil {
		return nil, 0, err
	}
	f, size, err := m.openForRead(ctx, r)
	if err != nil {
		return nil, 0, err
	}
	if f, size, err = m.authorizeRead(ctx, r, f, size); err != nil {
		return nil, 0, err
	}
	m.recordRead(ctx, r)
	return f, size, nil
}

// fetchForRead has a fetcher download the blob unless this disk has it, and tells the coordinator of the pull. It returns
// an error only if the read must end without a look at the mesh.
func (m *Mirror) fetchForRead(ctx context.Context, r *blobRead) error {
	if !r.upstream.IsOnline() {
		return nil
	}
	if !m.Held(r.request.Digest) {
		if err := m.awaitFetcher(ctx, r); err != nil {
			return err
		}
	}
	m.reportPull(ctx, r.upstream, r.request, r.job)
	return nil
}

// awaitFetcher asks a fetcher, which may be this node, and waits until it has stored the first bytes or has failed. The
// fetcher calls Blobs.Import. If no member has the blob, the mesh calls back Fetch for the upstream's bytes.
func (m *Mirror) awaitFetcher(ctx context.Context, r *blobRead) error {
	if err := oci.CheckPassed(ctx, m.Catalog.Cluster().ID); err != nil {
		return err // a download that is running in this mesh waits for this very request
	}
	req := &r.request
	req.Size, req.Loose = m.expectedBlobSize(ctx, req.Repo, req.Digest)
	req.Partial = r.Partial != nil
	req.Patient = r.IsPatient
	req.Urgent = r.IsUrgent
	if req.Loose {
		m.untaggedBlobs.Put(req.Digest, struct{}{}, untaggedBlobTTL)
	}
	awaitAnnouncement := m.announcePull(ctx, r.upstream, *req)
	r.job, r.fetchErr = m.requestFetchUnlessCircular(ctx, r.upstream, *req, r.Read)
	if r.fetchErr == error(errCircle) || r.fetchErr == oci.ErrDeltaPending {
		return r.fetchErr
	}
	r.isFetched = r.job.hasStarted.Load()
	if r.fetchErr == nil {
		m.lastFetches.Put(req.Digest, *req, pullTTL)
	}
	if r.fetchErr == nil && r.isFetched {
		awaitAnnouncement()
		r.IsArriving = true
	}
	if r.isFetched && req.Loose {
		m.provenance.Confirm(req.Repo, req.Digest)
	}
	return nil
}

// openForRead opens the blob in the mesh, where the fetcher's growing copy is like any other. If no disk could keep the
// blob, it streams it from the upstream.
func (m *Mirror) openForRead(ctx context.Context, r *blobRead) (io.ReadSeekCloser, int64, error) {
	u := r.upstream
	d := r.request.Digest
	f, size, err := m.blobs.OpenFor(ctx, d, r.Read)
	if err != nil && m.mustStream(u, r.job, err) {
		f, size, r.isFetched, err = m.streamBlob(ctx, r.request, r.Read)
	}
	if err == nil {
		return f, size, nil
	}
	if m.HasLiveCopy != nil && m.isLinked(r.request.Repo, oci.Descriptor{Digest: d}, false) {
		m.HasLiveCopy(ctx, d) // records a loss, which a failing upstream would otherwise hide
	}
	switch {
	case r.fetchErr != nil:
		err = fmt.Errorf("fetch blob from %s: %w", u.Host, clientError(u, r.fetchErr))
	case r.job != nil && errors.Is(err, oci.ErrBlobUnknown): // the partial copy was lost, and another fetcher starts over
		err = oci.ErrUnavailable.Because("the download of the blob from %s was interrupted: try again", u.Host)
	}
	return nil, 0, err
}

// authorizeRead returns the open blob if the repository may use it, and otherwise closes it. Blob has checked that before,
// but could not know whether another node had a copy.
func (m *Mirror) authorizeRead(ctx context.Context, r *blobRead, f io.ReadSeekCloser, size int64) (io.ReadSeekCloser, int64, error) {
	req := fetchRequest{Repo: r.request.Repo, Name: r.request.Name, Digest: r.request.Digest, Size: size}
	if err := m.authorizeBlob(ctx, r.upstream, req, !r.isFetched); err != nil {
		_ = f.Close()
		return nil, 0, err
	}
	return f, size, nil
}

// recordRead notes the origin of this node's copy, and counts the read.
func (m *Mirror) recordRead(ctx context.Context, r *blobRead) {
	if m.Held(r.request.Digest) {
		m.provenance.RecordIfAuthorized(ctx, r.request.Repo, r.request.Digest, r.isFetched)
	}
	if !r.IsRepeated {
		m.statsFor(r.upstream.Host).countServed(r.isFetched, false)
	}
}

// expectedBlobSize returns the size that Blob found for d, or 0 if that is no longer cached. It also
// reports whether d is untagged, meaning that no stored manifest names it.
func (m *Mirror) expectedBlobSize(ctx context.Context, repo string, d digest.Digest) (size int64, isUntagged bool) {
	if size, err := m.blobSizeFromMetadata(ctx, repo, d); err != nil || size >= 0 {
		return max(0, size), false
	}
	size, _ = m.blobSizes.Get(reference{repo, d.String()})
	return size, true
}
