package upstream

import (
	"context"
	"encoding/json"
	"iter"
	"net/http"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// maxRepositories bounds the list of a registry's repositories.
const maxRepositories = 100_000

// wholeCatalog stands for the list of repositories where tokens are held by the name
// of one. No repository can have this name.
const wholeCatalog = "_catalog"

// scope says for a token server what a token is to be good for.
func scope(repository string) string {
	if repository == wholeCatalog {
		return "registry:catalog:*"
	}
	return "repository:" + repository + ":pull"
}

// Repositories lists the repositories of the registry, each once. Names that no
// repository may have are left out. An error is the last element: many registries
// offer no such list, or only to some accounts, which is ErrNotFound or ErrDenied.
func (r *Registry) Repositories(ctx context.Context) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		u := *r.base
		u.Path += "/v2/_catalog"
		q := request{method: http.MethodGet, url: &u, repository: wholeCatalog, missing: oci.ErrNotFound}
		r.names(ctx, q, maxRepositories, yield, func(body []byte, add entryDecoder[string]) error {
			return json.Unmarshal(body, &struct{ Repositories *entryDecoder[string] }{&add})
		}, oci.CheckName)
	}
}
