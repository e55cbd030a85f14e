package api

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/metadata"
)

// serveSpacePage handles GET /space. It shows the quotas and the largest repositories.
func (s *server) serveSpacePage(w http.ResponseWriter, r *http.Request) error {
	isVisible, err := s.Auth.Catalog(requestStateFrom(r).principal)
	if err != nil {
		return err
	}
	view := web.Space{Frame: s.newPageFrame(r, "Space")}
	view.Here = "/space"
	view.Every = homeRefreshSeconds
	var names []string
	err = s.Catalog.EachSpace(r.Context(), metadata.Scope{}, isVisible, func(repo string, space metadata.Space) {
		names = append(names, repo)
		described := s.describeSpace(r.Context(), repo, space)
		view.Total.Add(described.Space)
		view.Largest = append(view.Largest, described)
	})
	if err != nil {
		return err
	}
	view.EarlierReleases = admin.SpaceList{Repositories: view.Largest}.SumEarlierReleases()
	slices.SortStableFunc(view.Largest, func(a, b admin.RepositorySpace) int { return cmp.Compare(b.Bytes, a.Bytes) })
	view.Repositories, view.Largest = len(names), view.Largest[:min(len(names), rowsPerPage)]
	if s.maySeeAllSpace(r) {
		view.Bucket = s.Admin.Bucket.Summarize(r.Context())
	}
	if view.Admin {
		view.Quotas, err = s.Admin.Quotas.AllQuotas(r.Context())
	} else {
		view.Quotas, err = s.listVisibleQuotas(r, names)
	}
	if err != nil {
		return err
	}
	return s.pages.Write(w, http.StatusOK, view)
}

// serveRepositorySpacePage handles GET /space/NAME?last=. It shows the space, the quotas and the untagged
// images of a repository.
func (s *server) serveRepositorySpacePage(w http.ResponseWriter, r *http.Request) error {
	repo := mux.Vars(r)["name"]
	p, err := parsePageParams(r, checkDigest)
	if err != nil {
		return err
	}
	view := web.Untagged{Frame: s.newPageFrame(r, "Space of "+repo)}
	view.Here, view.MayDelete = "/space", s.Auth.Allow(requestStateFrom(r).principal, repo, auth.Delete) == nil
	if view.List, err = s.readUntaggedPage(w, r, repo, p.Last, rowsPerPage); err != nil {
		return err
	}
	if view.Quotas, err = s.listVisibleQuotas(r, []string{repo}); err != nil {
		return err
	}
	return s.pages.Write(w, http.StatusOK, view)
}

// spaceSummaryTimeout keeps the scan of a very large repository from delaying its list of tags.
const spaceSummaryTimeout = 500 * time.Millisecond

// addRepositorySpace adds the repository's storage usage to its page. If the usage cannot be read, the page
// shows only the link to the details.
func (s *server) addRepositorySpace(view *web.Repository, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), spaceSummaryTimeout)
	defer cancel()
	view.Space.Repository = view.Name
	if space, err := s.Catalog.SpaceOf(ctx, view.Name); err == nil {
		view.Space = s.describeSpace(ctx, view.Name, space)
	}
}
