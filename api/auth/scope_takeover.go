package auth

import (
	"maps"
	"net/http"
	"strings"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// Docker and skopeo ask for a token with the name that the user gave, not with the scope of the
// challenge. For a registry that was taken over, that is not the repository's name in the mesh. The
// token endpoint may be on another host, so the challenge names that registry as its service, which
// clients pass on.

// serviceFor returns the service parameter of a challenge for r.
func (a *Authority) serviceFor(r *http.Request) string {
	if a.isTakenOver(r.Host) {
		return strings.ToLower(r.Host)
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

// addTakenOverNames adds to g the mesh's own name for each requested repository, if service or r's Host is a
// registry that the mesh has taken over. The access policy is applied afterwards. The requested names are
// kept too if the token has room, because a request with an ns parameter is challenged with the repository
// name of another registry.
func (a *Authority) addTakenOverNames(g grant, r *http.Request, service string) grant {
	host := service
	if !a.isTakenOver(host) {
		host = r.Host
		if !a.isTakenOver(host) {
			return g
		}
	}
	all := map[string]Action{}
	if 2*len(g.repositories) <= maxScopes {
		maps.Copy(all, g.repositories)
	}
	for name, act := range g.repositories {
		if repo, ok := a.takenOverName(host, name); ok && oci.CheckName(repo) == nil {
			all[repo] |= act
		}
	}
	g.repositories = all
	return g
}
