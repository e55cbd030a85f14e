package api

import (
	"net/http"
	"strings"

	"github.com/gorilla/mux"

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
// cache may store only what anyone may read, and no cache may serve a tag without asking whether it has moved.
func (s *server) allowCachingOfPull(w http.ResponseWriter, r *http.Request, repo string, act auth.Action) {
	isRead := act == auth.Pull || act == auth.List
	if !isRead || !strings.HasPrefix(r.URL.Path, "/v2/") {
		return
	}
	reference := mux.Vars(r)["reference"]
	isByTag := reference != "" && !strings.Contains(reference, ":")
	switch isPublic := s.Auth.IsPublic(repo); {
	case isPublic && isByTag:
		w.Header().Set("Cache-Control", "no-cache")
	case isPublic:
		w.Header().Del("Cache-Control")
	case isByTag:
		w.Header().Set("Cache-Control", "private, no-cache")
	default:
		w.Header().Set("Cache-Control", "private")
	}
}
