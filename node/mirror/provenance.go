package mirror

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// The mesh stores each blob once, whichever repositories use it. An upstream can name any digest
// in a manifest and answer 200 to any HEAD, so its word must not open a blob that belongs to a
// restricted repository: one that anonymous clients may not pull. Such a blob is served or linked
// in a mirrored repository only after that repository's upstream has sent matching bytes.
//
// Nodes record for which repositories a blob was obtained legitimately (provenance_store.go). So an
// image that was pulled stays available in an outage, even if its layers are later pushed to a
// restricted repository.
//
// The check reads the metadata as it is now. It does not protect a blob in the moments before
// a restricted repository names it. Nor does it protect a blob of a deleted image, until garbage
// collection, from an upstream that names it in a manifest.

// proof is the evidence that a repository still needs before it may use a blob.
type proof int

const (
	// proofNone means that the repository may use the blob.
	proofNone proof = iota
	// proofUnclaimed applies if nothing on this node ties the blob to a restricted repository. Such
	// a repository may still have obtained it by digest, which only its fetcher has recorded.
	proofUnclaimed
	// proofHead applies if the upstream has the bytes, but its account may have read them in
	// another repository. A HEAD in this repository settles that.
	proofHead
	// proofDownload applies to a blob that no repository uses. An ordinary download is enough,
	// but a copy that the mesh already has may be left over from a restricted repository.
	proofDownload
	// proofBytes means that the upstream must send the blob, although the mesh may have it.
	proofBytes
)

// confirmedBlobTTL is how long a met proofHead or proofDownload is remembered.
const confirmedBlobTTL = time.Hour

// authorizeBlob returns nil if req.Repo may serve and link the blob req.Digest, and obtains the
// proof for that if necessary. isStored says that the mesh is known to have a copy that this request
// did not download.
func (m *Mirror) authorizeBlob(ctx context.Context, u *upstreamConfig, req fetchRequest, isStored bool) error {
	need, err := m.requiredProof(u, req.Repo, req.Digest)
	if err != nil || need == proofNone || (!isStored && (need == proofDownload || need == proofUnclaimed)) {
		return err
	}
	if need == proofHead && m.isHeadWaived(req) {
		return nil
	}
	if need, err = m.requiredProofAfterPoll(ctx, u, req.Repo, req.Digest, need); err != nil || need == proofNone {
		return err
	}
	failure := m.obtainProof(ctx, u, req, need)
	if failure == nil {
		return nil
	}
	// The node that fetched the blob earlier may have another rank by now.
	m.copyProvenance(ctx, req.Digest, m.liveNodes())
	if need, err = m.requiredProof(u, req.Repo, req.Digest); err != nil || need == proofNone {
		return err
	}
	return clientError(u, failure)
}

// requiredProofAfterPoll copies the provenance records of d from its likely fetchers, and then decides again
// which proof repo needs. need is the earlier result from local records alone. The result is never
// proofUnclaimed, because cached images must stay available while fetchers are unreachable.
func (m *Mirror) requiredProofAfterPoll(ctx context.Context, u *upstreamConfig, repo string, d digest.Digest, need proof) (proof, error) {
	if need == proofUnclaimed {
		m.pollRecorders(ctx, u, d)
		if ctx.Err() != nil { // a cancelled poll must not count as one that found nothing
			return proofBytes, oci.ErrUnavailable.Wrap(context.Cause(ctx))
		}
	} else {
		m.copyProvenance(ctx, d, m.likelyRecorders(u, d))
	}
	need, err := m.requiredProof(u, repo, d)
	if need == proofUnclaimed {
		need = proofNone
	}
	return need, err
}

// obtainProof establishes that the upstream's repository has the blob. For proofHead a HEAD request
// is enough; otherwise, or if the upstream refuses HEAD, it downloads the blob and checks its
// digest.
func (m *Mirror) obtainProof(ctx context.Context, u *upstreamConfig, req fetchRequest, need proof) error {
	if !u.IsOnline() {
		return oci.ErrBlobUnknown
	}
	if need == proofHead {
		if err := m.obtainHeadProof(ctx, u, req); err == nil || errors.Is(err, oci.ErrBlobUnknown) {
			return err
		}
		// Some registries refuse HEAD and still send the blob.
	}
	return m.verifyOnAnyNode(ctx, u, req)
}

// obtainHeadProof asks the upstream whether req.Repo has the blob. If the upstream is unreachable,
// it waives the proof for clients, for Config.Pause. Background work gets no waiver, because the
// link that it makes would outlast the outage.
func (m *Mirror) obtainHeadProof(ctx context.Context, u *upstreamConfig, req fetchRequest) error {
	headCtx := ctx
	if req.isForClient() {
		var cancel context.CancelFunc
		headCtx, cancel = context.WithTimeout(ctx, 2*staleTimeout)
		defer cancel()
	}
	result, err := m.askCoordinator(headCtx, u, lookupRequest{Repo: req.Repo, Name: req.Name, Reference: req.Digest.String(), Blob: true, Cause: req.Cause})
	switch isUnreachable := result.Silent > 0 || headCtx.Err() != nil; {
	case err == nil:
		m.confirmBlob(req.Repo, req.Digest)
	case isUnreachable && req.isForClient() && ctx.Err() == nil:
		m.waivedHeads.put(reference{req.Repo, req.Digest.String()}, struct{}{}, m.Pause)
		return nil
	}
	return err
}

// isHeadWaived reports whether a waiver from obtainHeadProof covers req.
func (m *Mirror) isHeadWaived(req fetchRequest) bool {
	_, isWaived := m.waivedHeads.get(reference{req.Repo, req.Digest.String()})
	return isWaived && req.isForClient()
}

// confirmBlob notes that proofHead or proofDownload is met. It never stands in for proofBytes.
func (m *Mirror) confirmBlob(repo string, d digest.Digest) {
	m.confirmedBlobs.put(reference{repo, d.String()}, struct{}{}, confirmedBlobTTL)
}

// requiredProof returns the kind of proof that repo still needs before it may use the blob d. It consults
// only this node's metadata and provenance records.
func (m *Mirror) requiredProof(u *upstreamConfig, repo string, d digest.Digest) (proof, error) {
	recorded := m.provenance.repos(d)
	if slices.Contains(recorded, repo) {
		return proofNone, nil
	}
	if _, err := m.Catalog.BlobHere(repo, d); err == nil {
		return proofNone, nil
	}
	naming, linking, err := m.reposUsingBlob(d)
	if err != nil {
		return proofBytes, err
	}
	if slices.ContainsFunc(linking, m.isPublic) || slices.ContainsFunc(recorded, m.isPublic) {
		return proofNone, nil // anyone can pull the blob there
	}
	upstreams := m.upstreams.Current()
	isSibling := func(other string) bool {
		owner := upstreams.Lookup(other)
		return owner != nil && owner.Folder == u.Folder
	}
	restricted := slices.DeleteFunc(slices.Concat(naming, recorded), func(other string) bool { return other == repo || m.isPublic(other) })
	// A link in a sibling shows nothing: the blob may have been pushed while the upstream was offline.
	isFromUpstream := slices.ContainsFunc(recorded, isSibling) ||
		(len(linking) == 0 && !slices.ContainsFunc(restricted, func(other string) bool { return !isSibling(other) }))
	_, isConfirmed := m.confirmedBlobs.get(reference{repo, d.String()})
	switch {
	case len(naming)+len(linking) == 0 && !isConfirmed:
		return proofDownload, nil
	case len(restricted)+len(linking) == 0 && !isConfirmed:
		return proofUnclaimed, nil
	case len(restricted)+len(linking) == 0:
		return proofNone, nil
	case !isFromUpstream || !slices.Contains(naming, repo):
		return proofBytes, nil
	case isConfirmed || !u.IsOnline() || (!hasAccount(u) && u.ClientCert == ""):
		return proofNone, nil
	}
	return proofHead, nil
}

// reposUsingBlob returns the repositories in which a manifest names d, and those that link d.
func (m *Mirror) reposUsingBlob(d digest.Digest) (naming, linking []string, err error) {
	err = m.Catalog.Homes([]digest.Digest{d}, func(_ int, repo, _ string) metadata.Look {
		naming = append(naming, repo)
		return metadata.Elsewhere
	})
	if err == nil && m.Linking != nil {
		const enough = 1000 // a link beyond these could only make the proof unnecessary
		linking, err = m.Linking(d, "", enough)
	}
	return naming, linking, err
}

func (m *Mirror) isPublic(repo string) bool { return m.Public != nil && m.Public(repo) }

// recordIfNoProofNeeded adds repo to the provenance record of d, if repo may use d without further proof. The
// caller must have seen a complete copy of d in the mesh; otherwise the record would grant access to bytes
// that arrive later. isDownloaded means that the copy has just come from an upstream, so no older record can
// exist.
func (m *Mirror) recordIfNoProofNeeded(ctx context.Context, repo string, d digest.Digest, isDownloaded bool) {
	if slices.Contains(m.provenance.repos(d), repo) {
		if m.provenance.isUnsaved(d) {
			m.recordProvenance(ctx, d)
		}
		return
	}
	u, _, err := m.upstreamFor(repo)
	if err != nil {
		return
	}
	need, err := m.requiredProof(u, repo, d)
	if need == proofUnclaimed && !isDownloaded {
		// A record is permanent and spreads, so it needs the answer of every node that may object.
		if !m.pollRecorders(ctx, u, d) || m.isAnyNodeDown() {
			return
		}
		need, err = m.requiredProof(u, repo, d)
	}
	if err == nil && (need == proofNone || need == proofUnclaimed) {
		m.recordProvenance(ctx, d, repo)
	}
}

// recordDownload records the provenance of the blob that the job j has fetched successfully, unless j's
// repository still needs a proof to use it.
func (m *Mirror) recordDownload(ctx context.Context, j *fetchJob) {
	if j.Loose && j.hasStarted.Load() {
		m.confirmBlob(j.Repo, j.Digest)
	}
	m.recordIfNoProofNeeded(ctx, j.Repo, j.Digest, j.hasStarted.Load())
}

// guardedCatalog is the Catalog that the Mirror uses. A link lets clients read and mount a blob,
// so every link that a pin or sync makes is authorised here.
type guardedCatalog struct {
	Catalog
	m *Mirror
}

// LinkBlob implements Catalog. The caller has stored the blob in the mesh.
func (c guardedCatalog) LinkBlob(ctx context.Context, repo string, d digest.Digest, size int64, placed time.Time) error {
	if err := c.m.authorizeLink(ctx, repo, d, size); err != nil {
		return err
	}
	return c.Catalog.LinkBlob(ctx, repo, d, size, placed)
}

// authorizeLink returns an error unless repo may link a blob that the mesh has.
func (m *Mirror) authorizeLink(ctx context.Context, repo string, d digest.Digest, size int64) error {
	u, name, err := m.upstreamFor(repo)
	if err != nil {
		return err
	}
	if err := m.authorizeBlob(ctx, u, fetchRequest{Repo: repo, Name: name, Digest: d, Size: size, Cause: CauseKeep}, true); err != nil {
		return err
	}
	m.recordIfNoProofNeeded(ctx, repo, d, false) // the record outlasts the link
	return nil
}
