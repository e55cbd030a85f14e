package api

import (
	"context"
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func (s *server) addVerification(ctx context.Context, details *admin.ImageDetails) {
	var warning string
	details.Verified, warning = s.Admin.Verifier.VerifyImage(ctx, details.Repository, details.Digest)
	if warning != "" {
		details.Warnings = append(details.Warnings, warning)
		return
	}

	isVerified := details.Verified != nil && len(details.Verified.SignedBy) > 0
	details.SignerUnknown = details.Signed && !isVerified && s.Admin.Verifier.HasSigners()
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
