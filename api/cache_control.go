package api

import (
	"net/http"
	"path"
	"strings"

	"github.com/flotilla-registry/flotilla/api/auth"
)

// withNoStoreDefault forbids caches to store a response, unless its route allows that. RFC 9111 would protect the responses
// to requests with an Authorization header, but nginx stores those too, and a session cookie is no such header.
func withNoStoreDefault(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		forbidCaching(w)
		h.ServeHTTP(w, r)
	})
}

func forbidCaching(w http.ResponseWriter) { w.Header().Set("Cache-Control", "no-store") }

// allowCachingOfPull lifts the default if r, which is authorized for act, reads repo through the registry API. A shared
// cache may store only what anyone may read, and no cache may reuse what can change without asking again.
func (s *server) allowCachingOfPull(w http.ResponseWriter, r *http.Request, repo string, act auth.Action) {
	isRead := act == auth.Pull || act == auth.List
	if !isRead || !strings.HasPrefix(r.URL.Path, "/v2/") {
		return
	}
	isImmutable := isContentAddressed(r)
	switch isPublic := s.Auth.IsPublic(repo); {
	case isPublic && isImmutable:
		w.Header().Del("Cache-Control")
	case isPublic:
		w.Header().Set("Cache-Control", "no-cache")
	case isImmutable:
		w.Header().Set("Cache-Control", "private")
	default:
		w.Header().Set("Cache-Control", "private, no-cache")
	}
}

// isContentAddressed reports whether r asks for a blob or a manifest by its digest. The path of a list of referrers also
// ends in a digest, but that list changes.
func isContentAddressed(r *http.Request) bool {
	folder, reference := path.Split(r.URL.Path)
	isContent := strings.HasSuffix(folder, "/blobs/") || strings.HasSuffix(folder, "/manifests/")
	return isContent && strings.Contains(reference, ":")
}
