package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Verifier verifies signatures and attestations, and knows which tags require them.
type Verifier interface {
	// CheckTags returns ErrDenied if one of the tags of a transaction may not name its image, and ErrUnavailable if
	// that cannot be decided now. added are the manifests that the transaction brings, which loadAdded reads. A tag
	// with a Set time is put back, so its attestations may have any age.
	CheckTags(ctx context.Context, tags []metadata.TagTarget, added []oci.Manifest, loadAdded oci.ManifestLoader) error
	// VerifyImage returns nil if no signer has signed anything about the image. warning says what was not read.
	VerifyImage(ctx context.Context, repo string, d digest.Digest) (verified *admin.Verification, warning string)
	// VerifyAllTags checks the existing tags against the rules.
	VerifyAllTags(ctx context.Context) (admin.RequirementReport, error)
}

// errUnverified distinguishes a refusal by the Verifier or a block from that of an immutable tag.
var errUnverified = errors.New("verify the image")

// checkRequirements refuses a publication that tags an image which is blocked, or lacks a required signature.
func (s *server) checkRequirements(ctx context.Context, p publication) error {
	if err := s.checkUnblocked(ctx, p); err != nil {
		return err
	}
	if err := s.Admin.Verifier.CheckTags(ctx, p.tags, p.added, p.loadAdded); err != nil {
		return fmt.Errorf("%w: %w", errUnverified, err)
	}
	return nil
}

func (s *server) addVerification(ctx context.Context, details *admin.ImageDetails) {
	var warning string
	details.Verified, warning = s.Admin.Verifier.VerifyImage(ctx, details.Repository, details.Digest)
	if warning != "" {
		details.Warnings = append(details.Warnings, warning)
	}
}

// verifyAllTags handles GET /flotilla/v1/verify.
func (s *server) verifyAllTags(w http.ResponseWriter, r *http.Request) error {
	report, err := s.Admin.Verifier.VerifyAllTags(r.Context())
	if err != nil {
		return err
	}
	report.Rules, report.Failures = emptyIfNil(report.Rules), emptyIfNil(report.Failures)
	return writeJSON(w, http.StatusOK, report)
}
