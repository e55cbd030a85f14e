package api

import (
	"context"
	"errors"
	"net/http"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/scanresult"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// newFindingsViewer gives the client of r the rights that it has at /machines, /pins and /site-where.
func (s *server) newFindingsViewer(r *http.Request) FindingsViewer {
	state := requestStateFrom(r)
	may := func(repo string, action auth.Action) bool {
		return state.isOperator || s.Auth.Allow(state.principal, repo, action) == nil
	}
	seesPlaces := s.maySeeSiteNames(r)
	return FindingsViewer{
		Account:     state.accountName,
		SeesPlaces:  seesPlaces,
		IsAuditor:   may("", auth.Audit),
		MayPull:     func(repo string) bool { return may(repo, auth.Pull) },
		MaySeeSites: func(repo string) bool { return seesPlaces || (!state.principal.Anonymous() && may(repo, auth.Push)) },
	}
}

// listScanTargets handles GET /flotilla/v1/scan-targets. It tells what is in use, so it is for the robot and for auditors.
func (s *server) listScanTargets(w http.ResponseWriter, r *http.Request) error {
	if err := s.Auth.Prove(r.Context(), true); err != nil {
		return err
	}
	viewer := s.newFindingsViewer(r)
	if robot := s.Admin.Findings.Scanning().Robot; robot != "" && !viewer.SeesPlaces && viewer.Account != auth.ActorName(robot) {
		return oci.ErrDenied.Because("%s is not the robot configured in the section scanning", viewer.Account)
	}
	targets, err := s.Admin.Findings.ListTargets(r.Context(), viewer, r.URL.Query()["repo"])
	if err != nil {
		return err
	}
	repo := targets.Scanning.Repository
	targets.Open = !s.Auth.HasAccounts()
	targets.Refusal = predictResultRefusal(r.Context(), repo, s.Auth.Immutable(repo, scanresult.Tag), s.Admin.Quotas, s.Admin.DescribeNeeds)
	for _, action := range []auth.Action{auth.Pull, auth.List, auth.Push, auth.Delete} {
		if errors.Is(s.Auth.Allow(requestStateFrom(r).principal, repo, action), oci.ErrDenied) {
			targets.Refusal = "the account may not " + action.String() + " (flotilla access check names the rule)"
			break
		}
	}
	return writeJSON(w, http.StatusOK, targets)
}

// predictResultRefusal returns the rule that would refuse any scan result in repo, or "".
func predictResultRefusal(
	ctx context.Context, repo string, isImmutable bool, quotas Quotas, describeNeeds func(repo, tag string) ([]string, error),
) string {
	smallest := oci.Manifest{Digest: digest.FromString("a future scan result"), Size: 512}
	needs, _ := describeNeeds(repo, scanresult.Tag) // the push reports unreadable rules
	switch {
	case isImmutable:
		return "tag " + scanresult.Tag + " is immutable"
	case errors.Is(quotas.CheckManifests(ctx, repo, []oci.Manifest{smallest}, false), oci.ErrDenied):
		return "a quota is full (see flotilla quota list)"
	case len(needs) > 0:
		return "a rule in the section require demands a signature there, and scan results are not signed"
	}
	return ""
}

// searchVulnerabilities handles GET /flotilla/v1/vulnerabilities.
func (s *server) searchVulnerabilities(w http.ResponseWriter, r *http.Request) error {
	if err := s.Auth.Prove(r.Context(), false); err != nil {
		return err
	}
	params := r.URL.Query()
	query := admin.VulnerabilityQuery{Search: params.Get("search"), AllPlaces: isSwitchOn(r, "all-places"), After: params.Get("after")}
	answer, err := s.Admin.Findings.Search(r.Context(), s.newFindingsViewer(r), query)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, answer)
}
