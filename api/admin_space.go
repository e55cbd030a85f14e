package api

import (
	"context"
	"net/http"
	"slices"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata"
)

// maxUntaggedPerResponse is large, because each page scans the whole repository.
const maxUntaggedPerResponse = 10_000

// describeSpace returns the space of repo with its earlier releases, or without them if they cannot be measured.
func (s *server) describeSpace(ctx context.Context, repo string, space metadata.Space) admin.RepositorySpace {
	described := admin.RepositorySpace{Repository: repo, Space: admin.Space(space)}
	kept, err := s.Admin.Explainer.MeasureEarlierReleases(ctx, repo, space)
	if err != nil {
		s.Log.Debug("could not measure the earlier releases", "repository", repo, "error", err)
		return described
	}
	described.EarlierReleases = kept
	return described
}

// listStorageUsage handles GET /flotilla/v1/space?repo=PATTERN&n=&last=.
func (s *server) listStorageUsage(w http.ResponseWriter, r *http.Request) error {
	p, err := parsePageParams(r, oci.CheckName)
	if err != nil {
		return err
	}
	var isVisible func(repo string) bool
	if p.Scope, isVisible, err = s.newRepositoryFilter(w, r); err != nil {
		return err
	}
	ctx := r.Context()
	repos, err := s.Catalog.Repositories(ctx, clampPageSize(p), isVisible)
	if err != nil {
		return err
	}
	warnIfStale(w, repos.Freshness)
	list := admin.SpaceList{Repositories: []admin.RepositorySpace{}, More: repos.More}
	progress.Begin(ctx, "measuring the repositories")
	for i, repo := range repos.Items {
		space, err := s.Catalog.SpaceOf(ctx, repo)
		if err != nil {
			return err
		}
		list.Repositories = append(list.Repositories, s.describeSpace(ctx, repo, space))
		progress.Set(ctx, int64(i+1), int64(len(repos.Items)))
	}
	if list.Quotas, err = s.listVisibleQuotas(r, repos.Items); err != nil {
		return err
	}
	if s.maySeeAllSpace(r) && p.Last == "" && r.URL.Query().Get("repo") == "" {
		list.Bucket = s.Admin.Bucket.Summarize(ctx)
		list.IdleUploadBytes = s.IdleUploadBytes(ctx)
	}
	return writeJSON(w, http.StatusOK, list)
}

func (s *server) maySeeAllSpace(r *http.Request) bool {
	state := requestStateFrom(r)
	return state.isOperator || s.Auth.IsOpenTo(r) || s.Auth.Allow(state.principal, "", auth.Audit) == nil
}

// listVisibleQuotas returns the quotas that cover the repositories in repos to which the sender may push. A
// quota may name other repositories, so it is shown only to clients whose pushes it limits.
func (s *server) listVisibleQuotas(r *http.Request, repos []string) ([]admin.QuotaUsage, error) {
	state := requestStateFrom(r)
	return s.Admin.Quotas.QuotasOf(r.Context(), slices.DeleteFunc(slices.Clone(repos), func(repo string) bool {
		return !state.isOperator && s.Auth.Allow(state.principal, repo, auth.Push) != nil
	}))
}

// listUntaggedImages handles GET /flotilla/v1/space/untagged?repo=&n=&last=.
func (s *server) listUntaggedImages(w http.ResponseWriter, r *http.Request) error {
	p, err := parsePageParams(r, checkDigest)
	if err != nil {
		return err
	}
	if p.N < 0 || p.N > maxUntaggedPerResponse {
		p.N = maxUntaggedPerResponse
	}
	list, err := s.readUntaggedPage(w, r, mux.Vars(r)["name"], p.Last, p.N)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, list)
}

func checkDigest(text string) error {
	_, err := oci.ParseDigest(text)
	return err
}

// readUntaggedPage returns up to n untagged images of repo. The page starts after the image whose digest is
// last, or at the newest image if last is empty.
func (s *server) readUntaggedPage(w http.ResponseWriter, r *http.Request, repo, last string, n int) (admin.UntaggedList, error) {
	ctx := r.Context()
	space, all, err := s.Catalog.UntaggedImages(ctx, repo)
	if err != nil {
		return admin.UntaggedList{}, err
	}
	warnIfStale(w, all.Freshness)
	list := admin.UntaggedList{RepositorySpace: s.describeSpace(ctx, repo, space), Images: []admin.UntaggedImage{}}
	hasBegun := last == ""
	for _, image := range all.Items {
		switch {
		case !hasBegun:
			hasBegun = image.Digest.String() == last
		case len(list.Images) == n:
			list.More = true
		default:
			list.Images = append(list.Images, admin.UntaggedImage{Digest: image.Digest, Since: image.Since, Bytes: image.Bytes})
		}
	}
	if !hasBegun {
		return list, oci.ErrConflict.Because("%s is no longer an untagged image: list them again from the start", last)
	}
	// The list is of use without the reasons.
	if err := s.Admin.Explainer.ExplainUntagged(ctx, repo, list.Images); err != nil {
		s.Log.Debug("could not find out why untagged images stay", "repository", repo, "error", err)
	}
	for _, image := range list.Images {
		if image.Retention != nil {
			s.redactReasons(r, image.Retention.Reasons)
		}
	}
	return list, nil
}
