package api

import (
	"log/slog"
	"net/http"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// listBlocks handles GET /flotilla/v1/blocks.
func (s *server) listBlocks(w http.ResponseWriter, r *http.Request) error {
	list, err := s.Admin.Blocks.ListBlocks(r.Context())
	if err != nil {
		return err
	}
	list.Blocks, list.Unconfirmed = emptyIfNil(list.Blocks), emptyIfNil(list.Unconfirmed)
	return writeJSON(w, http.StatusOK, list)
}

// addBlock handles POST /flotilla/v1/blocks.
func (s *server) addBlock(w http.ResponseWriter, r *http.Request) (err error) {
	var b admin.NewBlock
	if err := decodeJSONBody(r, &b); err != nil {
		return err
	}
	if _, err := oci.ParseDigest(b.Digest.String()); err != nil {
		return err
	}
	if b.Repository, err = s.resolveRepository(w, r, b.Repository); err != nil {
		return err
	}
	auditBlock(r, b)
	done, err := s.addAndDescribeBlock(r, b)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, done)
}

func auditBlock(r *http.Request, b admin.NewBlock) {
	state := requestStateFrom(r)
	state.auditAttrs = append(state.auditAttrs, slog.String("repository", b.Repository), slog.String("digest", b.Digest.String()),
		slog.String("blockReason", truncateForLog(b.Reason)), slog.Bool("dryRun", b.DryRun))
}

// addAndDescribeBlock adds the block, and says what the recall of its image moves.
func (s *server) addAndDescribeBlock(r *http.Request, b admin.NewBlock) (admin.BlockChange, error) {
	describeRecall := s.Admin.Releases.PrepareRecall(r.Context())
	done, err := s.Admin.Blocks.AddBlock(r.Context(), requestStateFrom(r).accountName, b)
	if err != nil {
		return done, err
	}
	describeRecall(&done)

	isTagMirrored := func(t admin.BrokenImage) bool { return s.isMirrored(t.Repository) }
	if s.isMirrored(b.Repository) || slices.ContainsFunc(done.Tags, isTagMirrored) {
		done.Warnings = append(done.Warnings, upstreamFallbackWarning)
	}
	return done, nil
}

// upstreamFallbackWarning names the clients that ask their next source after every refusal of a mirror.
const upstreamFallbackWarning = "the block cannot stop podman, CRI-O or Docker's classic image store " +
	"from pulling the image from its upstream; run flotilla mirror config podman --only, or the same for crio"

// removeBlock handles DELETE /flotilla/v1/blocks?digest=.
func (s *server) removeBlock(w http.ResponseWriter, r *http.Request) error {
	d, err := oci.ParseDigest(r.URL.Query().Get("digest"))
	if err != nil {
		return err
	}
	state := requestStateFrom(r)
	state.auditAttrs = append(state.auditAttrs, slog.String("digest", d.String()))
	done, err := s.Admin.Blocks.RemoveBlock(r.Context(), state.accountName, d)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, done)
}
