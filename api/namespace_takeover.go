package api

import (
	"net/http"
	"net/url"
	"strings"
)

// A registry that the mesh has taken over keeps its names. Clients name it in the Host header after a
// change of DNS, or as they name an upstream. Each spelling is mapped to the one repository before
// access is checked, so the policy, the history and the audit log know only that name.

// takenOverHost returns the host that r is addressed to if the mesh has taken that registry over, and
// otherwise "". The ns parameter takes precedence over the Host header. The header counts only in the
// registry API, because the admin API and the web pages use local names.
func (s *server) takenOverHost(r *http.Request) string {
	host := namespaceParam(r)
	if s.isRegistryName(host) {
		return ""
	}
	if host == "" && strings.HasPrefix(r.URL.Path, "/v2/") {
		host = r.Host
	}
	if _, ok := s.Mirror.TakenOverName(host, ""); !ok {
		return ""
	}
	return host
}

// resolveTakenOver returns the local name of a repository that belongs to a registry which the mesh has taken
// over, and false for any other repository. name comes from r's path, or is the source of a mount.
func (s *server) resolveTakenOver(r *http.Request, name string) (repo string, ok bool) {
	host := s.takenOverHost(r)
	if host == "" && namespaceParam(r) != "" {
		return "", false
	}
	if repo, ok = s.Mirror.TakenOverName(host, name); !ok {
		return "", false
	}
	// The names of the wildcard upstream have no prefix, so one may begin with the host of another upstream.
	if normalized, isMirrored := s.Mirror.Resolve("", repo); isMirrored {
		return normalized, true
	}
	return repo, true
}

// takenOverPrefix returns what the local names begin with of the registry that r is addressed to. It
// is empty unless that was taken over. Lists show names without it.
func (s *server) takenOverPrefix(r *http.Request) string {
	prefix, _ := s.Mirror.TakenOverName(s.takenOverHost(r), "")
	return prefix
}

// appendNamespaceIfNeeded appends r's ns parameter to path, which contains a local repository name, if r's
// Host header names a registry that was taken over. Without the parameter, the path would resolve to another
// repository.
func (s *server) appendNamespaceIfNeeded(r *http.Request, path string) string {
	if registry := namespaceParam(r); registry != "" {
		if _, ok := s.Mirror.TakenOverName(r.Host, ""); ok {
			separator := "?"
			if strings.Contains(path, "?") {
				separator = "&"
			}
			return path + separator + "ns=" + url.QueryEscape(registry)
		}
	}
	return path
}

func namespaceParam(r *http.Request) string {
	if r.URL.RawQuery == "" {
		return ""
	}
	return r.URL.Query().Get("ns")
}
