package mirror

import (
	"context"
	"io"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/outbound"
)

// verifyIdleTimeout is how long the upstream may send nothing before a verification reconnects.
const verifyIdleTimeout = 30 * time.Second

// verifyOnAnyNode has any available fetcher download the blob from the upstream of req.Repo and check
// its digest, and then records the blob for that repository. Concurrent callers share one
// verification, which continues if they give up.
func (m *Mirror) verifyOnAnyNode(ctx context.Context, u *upstreamConfig, req fetchRequest) error {
	if err := oci.CheckPassed(ctx, m.Catalog.Cluster().ID); err != nil {
		return err
	}
	// A client sends its own request, which makes the fetcher lift the background rate limit.
	jobs := &m.backgroundProofs
	if req.isForClient() {
		jobs = &m.clientProofs
	}
	req.Hold = false
	req.verifyOnly = true
	return jobs.startOrJoin(ctx, m, req, func(ctx context.Context, _ *fetchJob) error {
		_, err := m.fetchOnAnyNode(ctx, u, req, newProgress())
		if err == nil {
			m.provenance.Record(ctx, req.Digest, req.Repo)
		}
		return err
	}).waitReadable(ctx)
}

// IsVerifying reports whether a client waits while a fetcher hashes the upstream's bytes of the blob d. That fails
// by itself if the upstream stalls.
func (m *Mirror) IsVerifying(d digest.Digest) bool { return len(m.clientProofs.list(d)) > 0 }

// verifyBlob hashes the upstream's bytes for j's blob, and records the blob if they match. It
// bypasses the mesh's download, which would take bytes from other nodes, other upstreams or a
// delta base, and so prove nothing. It resumes for as long as each response adds bytes.
func (m *Mirror) verifyBlob(ctx context.Context, j *fetchJob) error {
	if err := j.Digest.Validate(); err != nil {
		return oci.ErrDigestInvalid.Wrap(err)
	}
	verifier := j.Digest.Verifier()
	for offset := int64(0); ; {
		n, size, err := m.copyFromUpstream(ctx, verifier, j, offset)
		offset += n
		if err != nil && n == 0 {
			return err
		}
		if offset >= size || n == 0 {
			break
		}
	}
	if !verifier.Verified() {
		return oci.ErrUnavailable.Because("the upstream of %s sent content that does not match the digest %s", j.Repo, j.Digest)
	}
	m.provenance.Record(ctx, j.Digest, j.Repo)
	return nil
}

// copyFromUpstream copies one response for j's blob to w, starting at offset. It returns the
// bytes copied and the size of the whole blob.
func (m *Mirror) copyFromUpstream(ctx context.Context, w io.Writer, j *fetchJob, offset int64) (n, size int64, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	body, size, _, err := m.openUpstreamBlob(ctx, j, offset, nil)
	if err != nil {
		return 0, 0, err
	}
	defer body.Close()
	watched := outbound.IdleReader{Body: body, Timeout: verifyIdleTimeout, Abort: cancel}
	if n, err = io.Copy(w, io.LimitReader(watched, size-offset)); err != nil {
		err = oci.ErrUnavailable.Because("the download of the blob was interrupted: try again").Wrap(err)
	}
	return n, size, err
}
