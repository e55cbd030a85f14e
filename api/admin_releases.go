package api

import (
	"cmp"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// maxReleasesPerResponse limits the page of one group.
const maxReleasesPerResponse = 1000

// newReleaseViewer returns the rights of an authenticated sender.
func (s *server) newReleaseViewer(w http.ResponseWriter, r *http.Request) (ReleaseViewer, error) {
	state := requestStateFrom(r)
	hasAccount := state.isOperator || !state.principal.Anonymous()
	viewer := ReleaseViewer{
		MayList: func(string) bool { return true }, SeesAccounts: hasAccount, CountsSites: hasAccount || s.Auth.IsOpenTo(r),
		SeesSiteNames: s.maySeeSiteNames(r),
	}
	if state.isOperator {
		return viewer, nil
	}
	var err error
	viewer.MayList, err = s.Auth.Catalog(state.principal)
	return viewer, s.addAuthChallenge(w, r, err, auth.Scope{})
}

// resolveReleasePattern returns the form in which pins have a repository pattern, such as docker.io/library/alpine.
func (s *server) resolveReleasePattern(pattern string) string {
	if name, isMirrored := s.Mirror.Resolve("", pattern); pattern != "" && isMirrored && !strings.HasPrefix(name, "*") {
		return name
	}
	return pattern
}

// listReleases handles GET /flotilla/v1/releases?repo=PATTERN&tag=PATTERN&list=&before=&n=.
func (s *server) listReleases(w http.ResponseWriter, r *http.Request) error {
	list, err := s.readReleases(w, r)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, list)
}

// readReleases returns the page that the query of r selects.
func (s *server) readReleases(w http.ResponseWriter, r *http.Request) (admin.ReleaseList, error) {
	q := r.URL.Query()
	limit, err := strconv.Atoi(cmp.Or(q.Get("n"), "0"))
	if err != nil || limit < 0 {
		return admin.ReleaseList{}, oci.ErrUnsupported.Because("n must be a number, 0 or more")
	}
	query := admin.ReleaseQuery{
		Repository: s.resolveReleasePattern(q.Get("repo")), Tag: q.Get("tag"), List: q.Get("list"),
		Before: q.Get("before"), Limit: min(limit, maxReleasesPerResponse),
	}
	if query.List != "" && query.Repository+query.Tag != "" {
		return admin.ReleaseList{}, oci.ErrUnsupported.Because("give either list, or repo and tag")
	}
	viewer, err := s.newReleaseViewer(w, r)
	if err != nil {
		return admin.ReleaseList{}, err
	}
	list, err := s.Admin.Releases.ListReleases(r.Context(), viewer, query)
	isMirrored := func(image admin.ReleaseImage) bool { return s.isSetByUpstream(image.Repository) }
	for i, g := range list.Groups {
		list.Groups[i].Mirrored = len(g.Releases) > 0 && slices.ContainsFunc(g.Releases[0].Images, isMirrored)
	}
	return list, err
}

// isSetByUpstream reports whether only an upstream moves the tags of repo.
func (s *server) isSetByUpstream(repo string) bool {
	return s.checkMirrorAllowsPush(repo, auth.Push) != nil
}

// parseRollbackQuery reads the parameters repo, tag, to, change and plan.
func parseRollbackQuery(r *http.Request) (request admin.RollbackRequest, err error) {
	q := r.URL.Query()
	request = admin.RollbackRequest{Repository: q.Get("repo"), Tag: q.Get("tag"), To: q.Get("to"), Plan: q.Get("plan")}
	if request.Change, err = strconv.ParseUint(cmp.Or(q.Get("change"), "0"), 10, 64); err != nil {
		return request, oci.ErrUnsupported.Because("change must be the number of a change")
	}
	return request, nil
}

// previewRollback handles GET /flotilla/v1/releases/rollback?repo=PATTERN&tag=PATTERN&to=&change=.
func (s *server) previewRollback(w http.ResponseWriter, r *http.Request) error {
	request, err := parseRollbackQuery(r)
	if err != nil {
		return err
	}
	plan, err := s.planAndCheckRollback(w, r, request)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, plan)
}

// planRollback returns the plan for a request. Only with countsSites does it ask the members about sites.
func (s *server) planRollback(w http.ResponseWriter, r *http.Request, request admin.RollbackRequest, countsSites bool) (admin.RollbackPlan, error) {
	if request.Change > 0 && request.Repository+request.Tag+request.To != "" {
		return admin.RollbackPlan{}, oci.ErrUnsupported.Because("give either change, or repo, tag and to")
	}
	viewer, err := s.newReleaseViewer(w, r)
	if err != nil {
		return admin.RollbackPlan{}, err
	}
	viewer.CountsSites = viewer.CountsSites && countsSites
	request.Repository = s.resolveReleasePattern(request.Repository)
	plan, err := s.Admin.Releases.PlanRollback(r.Context(), viewer, request)
	if err != nil {
		return plan, err
	}
	for _, c := range plan.Changes {
		if s.isSetByUpstream(c.Repository) {
			wayBack := admin.ReleaseGroup{Mirrored: true}.DescribeWayBack()
			return plan, oci.ErrDenied.Because("%s is mirrored, so a rollback cannot move its tags; %s", c.Repository, wayBack)
		}
	}
	return plan, nil
}

// planAndCheckRollback returns the preview of a rollback. Its refusals only save a step: publish makes all checks.
func (s *server) planAndCheckRollback(w http.ResponseWriter, r *http.Request, request admin.RollbackRequest) (admin.RollbackPlan, error) {
	plan, err := s.planRollback(w, r, request, true)
	if err != nil {
		return plan, err
	}
	state := requestStateFrom(r)
	var p publication
	for _, c := range plan.Changes {
		if err := s.checkTagsMutable(c.Repository, c.Tag); err != nil {
			return plan, err
		}
		if !state.isOperator && s.Auth.Allow(state.principal, c.Repository, auth.Push) != nil {
			plan.Warnings = append(plan.Warnings, "your account may not push to "+c.Repository)
		} else if c.ToState == "" {
			p.tags = append(p.tags, metadata.TagTarget{Repo: c.Repository, Tag: c.Tag, Digest: c.To})
		}
	}
	return plan, s.checkRequirements(r.Context(), p)
}

// rollBackRelease handles POST /flotilla/v1/releases/rollback.
func (s *server) rollBackRelease(w http.ResponseWriter, r *http.Request) error {
	var request admin.RollbackRequest
	if err := decodeJSONBody(r, &request); err != nil {
		return err
	}
	plan, err := s.commitRollback(w, r, request)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, plan)
}

// commitRollback plans again, and sets the tags as one batch if that plan is the previewed one. The log compares the tags
// once more, so neither a release in between nor a repeated request is undone.
func (s *server) commitRollback(w http.ResponseWriter, r *http.Request, request admin.RollbackRequest) (admin.RollbackPlan, error) {
	if request.Plan == "" {
		return admin.RollbackPlan{}, oci.ErrUnsupported.Because("a rollback needs the plan of its preview")
	}
	outdated := oci.ErrConflict.Because("the tags or their releases have changed since the preview, so none was moved; look again")
	plan, err := s.planRollback(w, r, request, false)
	switch {
	case errors.Is(err, oci.ErrConflict), err == nil && plan.Plan != request.Plan:
		return plan, outdated
	case err != nil, len(plan.Changes) == 0:
		return plan, err
	}
	var batch admin.TagBatch
	var movesFrom []digest.Digest
	for _, c := range plan.Changes {
		batch.Tags = append(batch.Tags, admin.BatchTag{Repository: c.Repository, Image: c.To.String(), Tag: c.Tag})
		movesFrom = append(movesFrom, c.From)
	}
	err = s.publishTagBatch(w, r, batch, movesFrom)
	if errors.Is(err, oci.ErrConflict) {
		err = outdated
	}
	return plan, err
}

// previewResume handles GET /flotilla/v1/site-resume?site=&label=.
func (s *server) previewResume(r *http.Request) (any, error) {
	return s.Admin.Releases.PreviewResume(r.Context(), parseSiteSelector(r))
}
