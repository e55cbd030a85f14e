package api

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Blocks knows the images that must not be pulled or tagged.
type Blocks interface {
	// CheckPull returns ErrDenied if the manifest is blocked, and counts that. It is called for every pull.
	CheckPull(repo string, d digest.Digest) error
	// CheckImage returns ErrDenied if the manifest or one below it is blocked. loadPending, unless nil, reads the
	// manifests that repo does not have yet.
	CheckImage(ctx context.Context, repo string, d digest.Digest, loadPending oci.ManifestLoader) error
	CountBlocks() int
	ListBlocks(ctx context.Context) (admin.BlockList, error)
	AddBlock(ctx context.Context, actor string, b admin.NewBlock) (admin.BlockChange, error)
	RemoveBlock(ctx context.Context, actor string, d digest.Digest) (admin.BlockChange, error)
}

// refuseIfBlocked returns the error for a request of the manifest d, which may be "".
func (s *server) refuseIfBlocked(w http.ResponseWriter, r *http.Request, repo string, d digest.Digest) error {
	if d == "" {
		return nil
	}
	err := s.Admin.Blocks.CheckPull(repo, d)
	if !errors.Is(err, oci.ErrDenied) {
		return err
	}
	addWarningHeader(w, toClientError(err).Message) // the answer to a HEAD has no body
	if isCheckBeforePush(r) {
		return oci.ErrManifestUnknown
	}
	return err
}

// isCheckBeforePush recognizes the HEAD with which containerd and BuildKit look at a tag before they push it. After a 403
// they would not push the fix. Unlike their pulls, it accepts only the type that is pushed, and */*.
func isCheckBeforePush(r *http.Request) bool {
	_, others, _ := strings.Cut(r.Header.Get("Accept"), ",")
	return r.Method == http.MethodHead && strings.TrimSpace(others) == "*/*"
}

// checkUnblocked refuses a publication that tags a blocked image.
func (s *server) checkUnblocked(ctx context.Context, p publication) error {
	loadPending := func(ctx context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
		for _, image := range p.images {
			if image.digest == d && image.body != nil {
				return image.manifest, image.body, nil
			}
		}
		if p.loadAdded == nil {
			return oci.Manifest{}, nil, oci.ErrManifestUnknown
		}
		return p.loadAdded(ctx, d)
	}
	for _, t := range p.tags {
		if err := s.Admin.Blocks.CheckImage(ctx, t.Repo, t.Digest, loadPending); err != nil {
			return fmt.Errorf("%w: %w", errUnverified, err)
		}
	}
	return nil
}

// checkImageUnblocked returns ErrDenied if a stored image is blocked in whole or in part.
func (s *server) checkImageUnblocked(ctx context.Context, repo string, d digest.Digest) error {
	return s.Admin.Blocks.CheckImage(ctx, repo, d, nil)
}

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
	return done, nil
}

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

// serveBlocksPage handles GET /blocks.
func (s *server) serveBlocksPage(w http.ResponseWriter, r *http.Request) error {
	list, err := s.Admin.Blocks.ListBlocks(r.Context())
	if err != nil {
		return err
	}
	const maxSites = 100
	view := web.Blocks{Frame: s.newPageFrame(r, "Blocked images"), BlockList: list, MoreSites: max(0, len(list.Unconfirmed)-maxSites)}
	view.Unconfirmed = list.Unconfirmed[:len(list.Unconfirmed)-view.MoreSites]
	view.MoreAwaiting = max(0, len(list.AwaitingReplacement)-maxSites)
	view.AwaitingReplacement = list.AwaitingReplacement[:len(list.AwaitingReplacement)-view.MoreAwaiting]
	view.Here = "/blocks"
	view.Every = siteRefreshSeconds
	return s.pages.Write(w, http.StatusOK, view)
}
