package api

import (
	"net/http"
	"strings"
)

// setLocation sets the Location header to a path on this registry. It uses an absolute URL if scheme
// and host are certain, because some clients require one. Otherwise it uses the bare path, which
// clients should resolve themselves (RFC 9110, section 10.2.2).
func (s *server) setLocation(w http.ResponseWriter, r *http.Request, path string) {
	path = s.appendNamespaceIfNeeded(r, path)
	if origin, certain := s.Auth.Origin(r); certain {
		path = origin + path
	}
	w.Header().Set("Location", path)
}

// setUploadLocation is setLocation for upload sessions, with a workaround for Ollama. Ollama cannot
// resolve a relative Location, but prefers the header Docker-Upload-Location, which other clients
// ignore. It adds its own scheme to a URL without one, so a guessed "http:" is left out.
func (s *server) setUploadLocation(w http.ResponseWriter, r *http.Request, path string) {
	s.setLocation(w, r, path)
	if origin, certain := s.Auth.Origin(r); !certain && origin != "" {
		w.Header().Set("Docker-Upload-Location", strings.TrimPrefix(origin, "http:")+s.appendNamespaceIfNeeded(r, path))
	}
}
