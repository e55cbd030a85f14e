package provenance

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/tasks"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/work"
)

// Catalog is the metadata that a Guard reads. metadata.Catalog implements it.
type Catalog interface {
	BlobHere(repo string, d digest.Digest) (metadata.Blob, error)
	Homes(ds []digest.Digest, see func(i int, repo, tag string) metadata.Look) error
	NamedBy(repo string, d digest.Digest) ([]digest.Digest, error)
}

// Config holds what a Guard needs from its mirror. A field is required unless it is called optional.
type Config struct {
	ID        string // this node's UUID
	Dir       string // of the records; optional, and without it they are kept in memory only
	Catalog   Catalog
	Peers     Peers
	Upstreams func() upstreams.Set
	// Linking lists up to n repositories that link a blob. It is optional.
	Linking func(d digest.Digest, after string, n int) ([]string, error)
	// IsPublic reports whether anonymous clients may pull from a repository. It is optional; by default, none is public.
	IsPublic func(repo string) bool
	// IsHeld reports whether this node's disk has the complete blob.
	IsHeld func(digest.Digest) bool
	// WaiverTTL is how long clients get a blob without its HEAD after the upstream has not answered one.
	WaiverTTL time.Duration
	// UnusedRecordTTL is how long the record of a blob stays that no repository uses.
	UnusedRecordTTL time.Duration
	Background      *tasks.Group
	Log             *slog.Logger
}

// Guard decides about the claims at one node. It is safe for concurrent use.
type Guard struct {
	cfg            Config
	records        store
	saves          work.Tasks[digest.Digest] // records that are being written
	polls          recordPolls
	confirmedBlobs work.Cache[repoBlob, struct{}] // blobs whose proofHead or proofDownload is met
	waivedHeads    work.Cache[repoBlob, struct{}] // blobs whose proofHead is waived during an outage
}

type repoBlob struct {
	repo string
	blob digest.Digest
}

// New returns a Guard, and starts no goroutine.
func New(cfg Config) *Guard { return &Guard{cfg: cfg, records: store{dir: cfg.Dir}} }

// Claim is the request of a mirrored repository to serve or link a blob.
type Claim struct {
	Upstream    *upstreams.Upstream
	Repo        string
	Digest      digest.Digest
	IsForClient bool // otherwise it is for a pin or a sync
	// IsStored says that the mesh is known to have a copy that this request did not download.
	IsStored bool
}

// Prover asks the upstream about the blob of one Claim.
type Prover interface {
	// Head returns nil if the upstream says that the repository has the blob. isSilent is set if it did not answer.
	Head(ctx context.Context) (isSilent bool, err error)
	// Verify returns nil once the upstream has sent matching bytes, and Guard.Record was called for them.
	Verify(ctx context.Context) error
}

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

// requestTimeout limits a request for another node's record, and a HEAD for which a client waits.
const requestTimeout = 4 * time.Second

// confirmedBlobTTL is how long a met proofHead or proofDownload is remembered.
const confirmedBlobTTL = time.Hour

// Authorize returns nil if the claim's repository may serve and link the blob. If that needs a proof, it asks prover.
func (g *Guard) Authorize(ctx context.Context, c Claim, prover Prover) error {
	need, err := g.requiredProof(c.Upstream, c.Repo, c.Digest)
	if err != nil || need == proofNone || (!c.IsStored && (need == proofDownload || need == proofUnclaimed)) {
		return err
	}
	if _, isWaived := g.waivedHeads.Get(repoBlob{c.Repo, c.Digest}); isWaived && need == proofHead && c.IsForClient {
		return nil
	}
	need, err = g.requiredProofAfterPoll(ctx, c.Upstream, c.Repo, c.Digest, need)
	if err != nil || need == proofNone {
		return err
	}
	failure := g.obtainProof(ctx, c, prover, need)
	if failure == nil {
		return nil
	}
	// The node that fetched the blob earlier may have another rank by now.
	g.copyRecords(ctx, c.Digest, g.liveNodes())
	need, err = g.requiredProof(c.Upstream, c.Repo, c.Digest)
	if err != nil || need == proofNone {
		return err
	}
	return failure
}

// IsAuthorized reports whether repo may use the blob d without a request to its upstream u.
func (g *Guard) IsAuthorized(ctx context.Context, u *upstreams.Upstream, repo string, d digest.Digest) bool {
	need, err := g.requiredProof(u, repo, d)
	if err == nil && need != proofNone {
		need, err = g.requiredProofAfterPoll(ctx, u, repo, d, need)
	}
	return err == nil && need == proofNone
}

// requiredProofAfterPoll copies the provenance records of d from its likely fetchers, and then decides again
// which proof repo needs. need is the earlier result from local records alone. The result is never
// proofUnclaimed, because cached images must stay available while fetchers are unreachable.
func (g *Guard) requiredProofAfterPoll(ctx context.Context, u *upstreams.Upstream, repo string, d digest.Digest, need proof) (proof, error) {
	if need == proofUnclaimed {
		g.pollRecorders(ctx, u, d)
		if ctx.Err() != nil { // a cancelled poll must not count as one that found nothing
			return proofBytes, oci.ErrUnavailable.Wrap(context.Cause(ctx))
		}
	} else {
		g.copyRecords(ctx, d, g.cfg.Peers.ListLikelyFetchers(u, d))
	}
	need, err := g.requiredProof(u, repo, d)
	if need == proofUnclaimed {
		need = proofNone
	}
	return need, err
}

// obtainProof establishes that the upstream's repository has the blob. For proofHead a HEAD request
// is enough; otherwise, or if the upstream refuses HEAD, it downloads the blob and checks its
// digest.
func (g *Guard) obtainProof(ctx context.Context, c Claim, prover Prover, need proof) error {
	if !c.Upstream.IsOnline() {
		return oci.ErrBlobUnknown
	}
	if need == proofHead {
		if err := g.obtainHeadProof(ctx, c, prover); err == nil || errors.Is(err, oci.ErrBlobUnknown) {
			return err
		}
		// Some registries refuse HEAD and still send the blob.
	}
	return prover.Verify(ctx)
}

// obtainHeadProof asks the upstream whether c.Repo has the blob. If the upstream is unreachable,
// it waives the proof for clients, for Config.WaiverTTL. Background work gets no waiver, because the
// link that it makes would outlast the outage.
func (g *Guard) obtainHeadProof(ctx context.Context, c Claim, prover Prover) error {
	headCtx := ctx
	if c.IsForClient {
		var cancel context.CancelFunc
		headCtx, cancel = context.WithTimeout(ctx, requestTimeout)
		defer cancel()
	}
	isSilent, err := prover.Head(headCtx)
	switch isUnreachable := isSilent || headCtx.Err() != nil; {
	case err == nil:
		g.Confirm(c.Repo, c.Digest)
	case isUnreachable && c.IsForClient && ctx.Err() == nil:
		g.waivedHeads.Put(repoBlob{c.Repo, c.Digest}, struct{}{}, g.cfg.WaiverTTL)
		return nil
	}
	return err
}

// Confirm notes that the upstream has d in repo, which meets proofHead and proofDownload. It never stands in for proofBytes.
func (g *Guard) Confirm(repo string, d digest.Digest) {
	g.confirmedBlobs.Put(repoBlob{repo, d}, struct{}{}, confirmedBlobTTL)
}

// requiredProof returns the kind of proof that repo still needs before it may use the blob d. It consults
// only this node's metadata and provenance records.
func (g *Guard) requiredProof(u *upstreams.Upstream, repo string, d digest.Digest) (proof, error) {
	recorded := g.records.repos(d)
	if slices.Contains(recorded, repo) {
		return proofNone, nil
	}
	if _, err := g.cfg.Catalog.BlobHere(repo, d); err == nil {
		return proofNone, nil
	}
	if slices.ContainsFunc(recorded, g.isPublic) {
		return proofNone, nil // anyone can pull the blob there
	}
	set := g.cfg.Upstreams()
	isSibling := func(other string) bool {
		owner := set.Lookup(other)
		return owner != nil && owner.Folder == u.Folder
	}
	isRecordedForSibling := slices.ContainsFunc(recorded, isSibling)
	naming, err := g.listRelevantNaming(repo, d, isRecordedForSibling)
	if err != nil {
		return proofBytes, err
	}
	linking, err := g.listLinking(d)
	if err != nil {
		return proofBytes, err
	}
	if slices.ContainsFunc(linking, g.isPublic) {
		return proofNone, nil // anyone can pull the blob there
	}
	restricted := slices.DeleteFunc(slices.Concat(naming, recorded), func(other string) bool { return other == repo || g.isPublic(other) })
	// A link in a sibling shows nothing: the blob may have been pushed while the upstream was offline.
	isFromUpstream := isRecordedForSibling ||
		(len(linking) == 0 && !slices.ContainsFunc(restricted, func(other string) bool { return !isSibling(other) }))
	_, isConfirmed := g.confirmedBlobs.Get(repoBlob{repo, d})
	switch {
	case len(naming)+len(linking) == 0 && !isConfirmed:
		return proofDownload, nil
	case len(restricted)+len(linking) == 0 && !isConfirmed:
		return proofUnclaimed, nil
	case len(restricted)+len(linking) == 0:
		return proofNone, nil
	case !isFromUpstream || !slices.Contains(naming, repo):
		return proofBytes, nil
	case isConfirmed || !u.IsOnline() || (!u.HasAccount() && u.ClientCert == ""):
		return proofNone, nil
	}
	return proofHead, nil
}

// listRelevantNaming is listNaming for the proof that repo needs. If d is recorded for a restricted repository of the
// same upstream, and repo names d, no other repository changes that proof. They are then not read, because
// thousands may share a base layer, and each of them asks.
func (g *Guard) listRelevantNaming(repo string, d digest.Digest, isRecordedForSibling bool) ([]string, error) {
	if isRecordedForSibling {
		if manifests, err := g.cfg.Catalog.NamedBy(repo, d); err == nil && len(manifests) > 0 {
			return []string{repo}, nil
		}
	}
	return g.listNaming(d)
}

// reposUsingBlob returns the repositories in which a manifest names d, and those that link d.
func (g *Guard) reposUsingBlob(d digest.Digest) (naming, linking []string, err error) {
	if naming, err = g.listNaming(d); err == nil {
		linking, err = g.listLinking(d)
	}
	return naming, linking, err
}

// listNaming returns the repositories in which a manifest names d.
func (g *Guard) listNaming(d digest.Digest) (naming []string, err error) {
	err = g.cfg.Catalog.Homes([]digest.Digest{d}, func(_ int, repo, _ string) metadata.Look {
		naming = append(naming, repo)
		return metadata.Elsewhere
	})
	return naming, err
}

// listLinking returns repositories that link d.
func (g *Guard) listLinking(d digest.Digest) ([]string, error) {
	if g.cfg.Linking == nil {
		return nil, nil
	}
	const enough = 1000 // a link beyond these could only make the proof unnecessary
	return g.cfg.Linking(d, "", enough)
}

func (g *Guard) isPublic(repo string) bool { return g.cfg.IsPublic != nil && g.cfg.IsPublic(repo) }

// RecordIfAuthorized adds repo to the provenance record of d, if repo may use d without further proof. The
// caller must have seen a complete copy of d in the mesh; otherwise the record would grant access to bytes
// that arrive later. isDownloaded means that the copy has just come from an upstream, so no older record can
// exist.
func (g *Guard) RecordIfAuthorized(ctx context.Context, repo string, d digest.Digest, isDownloaded bool) {
	if slices.Contains(g.records.repos(d), repo) {
		if g.records.isUnsaved(d) {
			g.Record(ctx, d)
		}
		return
	}
	u, _, err := g.cfg.Upstreams().Locate(repo)
	if err != nil {
		return
	}
	need, err := g.requiredProof(u, repo, d)
	if need == proofUnclaimed && !isDownloaded {
		// A record is permanent and spreads, so it needs the answer of every node that may object.
		if !g.pollRecorders(ctx, u, d) || g.isAnyNodeDown() {
			return
		}
		need, err = g.requiredProof(u, repo, d)
	}
	switch {
	case err != nil || (need != proofNone && need != proofUnclaimed):
	case isDownloaded: // this record may be the only one
		g.recordDurably(ctx, d, repo)
	default:
		g.Record(ctx, d, repo)
	}
}
