package mirror

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/provenance"
)

func newProvenanceGuard(m *Mirror) *provenance.Guard {
	return provenance.New(provenance.Config{
		ID:              m.ID,
		Dir:             m.ProvenanceDir,
		Catalog:         m.unguarded,
		Peers:           recordPeers{m, &recordClient{client: m.Client, background: m.background}},
		Upstreams:       m.upstreams.Current,
		Linking:         m.Linking,
		IsPublic:        m.Public,
		IsHeld:          m.Held,
		WaiverTTL:       m.Pause,
		UnusedRecordTTL: untaggedBlobTTL,
		Background:      m.background,
		Log:             m.Log,
	})
}

// DropUnheldProvenance deletes the records of the blobs that this node does not hold, unless they guard copies on other
// nodes. It is for a disk that is out of inodes.
func (m *Mirror) DropUnheldProvenance() { m.provenance.DropUnheld() }

// authorizeBlob returns nil if req.Repo may serve and link the blob req.Digest. For isStored, see provenance.Claim.
func (m *Mirror) authorizeBlob(ctx context.Context, u *upstreamConfig, req fetchRequest, isStored bool) error {
	claim := provenance.Claim{Upstream: u, Repo: req.Repo, Digest: req.Digest, IsForClient: req.isForClient(), IsStored: isStored}
	return m.provenance.Authorize(ctx, claim, blobProver{m, u, req})
}

// blobProver asks the upstream through its coordinator and its fetchers.
type blobProver struct {
	m   *Mirror
	u   *upstreamConfig
	req fetchRequest
}

// Head implements provenance.Prover.
func (p blobProver) Head(ctx context.Context) (isSilent bool, err error) {
	q := lookupRequest{Repo: p.req.Repo, Name: p.req.Name, Reference: p.req.Digest.String(), Blob: true, Cause: p.req.Cause}
	result, err := p.m.askCoordinator(ctx, p.u, q)
	return result.Silent > 0, err
}

// Verify implements provenance.Prover.
func (p blobProver) Verify(ctx context.Context) error {
	if err := p.m.verifyOnAnyNode(ctx, p.u, p.req); err != nil {
		return clientError(p.u, err)
	}
	return nil
}

// recordDownload records the provenance of the blob that the job j has fetched successfully, unless j's
// repository still needs a proof to use it.
func (m *Mirror) recordDownload(ctx context.Context, j *fetchJob) {
	if j.Loose && j.hasStarted.Load() {
		m.provenance.Confirm(j.Repo, j.Digest)
	}
	m.provenance.RecordIfAuthorized(ctx, j.Repo, j.Digest, j.hasStarted.Load())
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
	m.provenance.RecordIfAuthorized(ctx, repo, d, false) // the record outlasts the link
	return nil
}

// serveBlobRepositories returns the handler that tells a peer which repositories this node has recorded for blobs.
func (m *Mirror) serveBlobRepositories(refuse func(http.ResponseWriter, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var query json.RawMessage
		if decodeRequest(r, &query) != nil {
			refuse(w, oci.ErrDigestInvalid)
			return
		}
		answer, err := answerRecordQuery(query, m.provenance.ListRecorded)
		if err != nil {
			refuse(w, err)
			return
		}
		_ = json.NewEncoder(w).Encode(answer) // fails only if the peer has disconnected
	}
}

// recordPeers reaches the records of other nodes through provenancePath.
type recordPeers struct {
	m *Mirror
	*recordClient
}

// ListMembers implements provenance.Peers.
func (p recordPeers) ListMembers() []ring.Node { return p.m.Ring().Nodes() }

// ListLikelyFetchers implements provenance.Peers. The blob
// may have come from another upstream than u, whose fetchers are in other zones.
func (p recordPeers) ListLikelyFetchers(u *upstreamConfig, d digest.Digest) (ids []string) {
	for _, source := range append([]*upstreamConfig{u}, p.m.upstreams.Current().All()...) {
		if source == u || source.IsCentre() || !slices.Equal(source.Zones, u.Zones) {
			// A node that knew no poller chose by the digest.
			for _, fetchers := range [][]string{p.m.rankFetchers(source, fetchRequest{Digest: d}), p.m.rankByDigest(source, d)} {
				ids = append(ids, fetchers[:min(len(fetchers), maxNodeFailures)]...)
			}
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}
