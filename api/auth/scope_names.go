package auth

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Docker, skopeo and Renovate ask for a token with the name that the user gave, not with the scope of the
// challenge. For a registry that is mirrored or was taken over, that is not the repository's name in the mesh.
// The token endpoint sees neither the host nor the path by which the client has named that registry, so the
// challenge has the registry as its service, which clients pass on.

// ScopeResolver returns the mesh's name for the repository of a scope, or "" if it has none. service is the
// registry that the client takes the mesh for, and is empty for the mesh itself.
type ScopeResolver func(service, name string) (repo string)

type serviceKey struct{}

// WithService returns the context of a request whose path has named the registry host before /v2/.
func WithService(ctx context.Context, host string) context.Context {
	return context.WithValue(ctx, serviceKey{}, host)
}

// serviceFor returns the service parameter of a challenge for r.
func (a *Authority) serviceFor(r *http.Request) string {
	if a.isTakenOver(r.Host) {
		return strings.ToLower(r.Host)
	}
	if host, _ := r.Context().Value(serviceKey{}).(string); isValidHost(host) {
		return host
	}
	return serviceName
}

func (a *Authority) isTakenOver(host string) bool {
	if a.takenOverName == nil || !isValidHost(host) {
		return false
	}
	_, ok := a.takenOverName(host, "")
	return ok
}

// withResolvedNames returns g with the mesh's own name for each requested repository. The access policy is applied
// afterwards. The requested names are kept too while the token has room, because a request with an ns parameter
// is challenged with the repository name of another registry.
func (g grant) withResolvedNames(resolve ScopeResolver, service string) grant {
	if service == serviceName || !isValidHost(service) {
		service = ""
	}
	all := map[string]Action{}
	for name, act := range g.repositories {
		if repo := resolve(service, name); oci.CheckName(repo) == nil {
			all[repo] |= act
		}
	}
	for _, name := range slices.Sorted(maps.Keys(g.repositories)) {
		if len(all) < maxScopes {
			all[name] |= g.repositories[name]
		}
	}
	g.repositories = all
	return g
}
