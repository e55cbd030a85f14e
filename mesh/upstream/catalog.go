package upstream

import (
	"context"
	"encoding/json"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// maxRepositories is the most names that a registry's catalog may have.
const maxRepositories = 100_000

// catalogRepository is the pseudo repository under which the catalog's token is cached. It is not a
// valid repository name, so it cannot collide with one.
const catalogRepository = "_catalog"

const catalogScope = "registry:catalog:*"

// tokenScope returns the scope to request from the token server for a repository.
func tokenScope(repository string, withMetadata bool) string {
	switch {
	case repository == catalogRepository:
		return catalogScope
	case withMetadata:
		return "repository:" + repository + ":pull," + metadataAction
	}
	return "repository:" + repository + ":pull"
}

// Repositories lists the registry's repositories, without duplicates or invalid names. An error is
// always the last element. Many registries have no catalog (ErrNotFound), or show it only to some
// accounts (ErrDenied). With Config.Prefix it lists only the repositories below that, without it.
func (r *Registry) Repositories(ctx context.Context) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		u := *r.base
		u.Path += "/v2/_catalog"
		q := request{method: http.MethodGet, url: &u, repository: catalogRepository, notFound: oci.ErrNotFound}
		yieldBelowPrefix := func(name string, err error) bool {
			name, isBelow := strings.CutPrefix(name, r.remoteName(""))
			return (err == nil && !isBelow) || yield(name, err)
		}
		r.yieldNames(ctx, q, maxRepositories, yieldBelowPrefix, func(body []byte, add entryDecoder[string]) error {
			return json.Unmarshal(body, &struct{ Repositories *entryDecoder[string] }{&add})
		}, oci.CheckName)
	}
}

// ListsOnlyCached reports whether the registry is a mesh that mirrors the repositories of a pattern, so
// that Repositories lacks those that no client has pulled there. isKnown is false for a mesh that is too
// old to tell.
func (r *Registry) ListsOnlyCached(ctx context.Context, pattern string) (isCachedOnly, isKnown bool, err error) {
	if !r.IsMesh(ctx) {
		return false, true, nil
	}
	u := *r.base
	u.Path += "/v2/_catalog"
	u.RawQuery = url.Values{"n": {"1"}, "pattern": {r.remoteName(pattern)}}.Encode()
	resp, err := r.doWithAnonymousFallback(ctx, request{method: http.MethodGet, url: &u, repository: catalogRepository, notFound: oci.ErrNotFound})
	if err != nil {
		return false, false, err
	}
	drainAndClose(resp)
	isCachedOnly, parseErr := strconv.ParseBool(resp.Header.Get(oci.CachedOnlyHeader))
	return isCachedOnly, parseErr == nil, nil
}
