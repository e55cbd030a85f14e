package registrytest

import (
	"net/http"
	"slices"

	"github.com/opencontainers/go-digest"
)

// AllowOnlyPulls answers lists, and each HEAD for a blob, with 403, as Amazon ECR does under the policy
// AmazonEC2ContainerRegistryPullOnly.
func (s *Server) AllowOnlyPulls() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.allowsOnlyPulls = true
}

// refuseUnlessPull reports whether it has refused a request that is no part of a pull.
func (s *Server) refuseUnlessPull(w http.ResponseWriter) bool {
	s.mu.Lock()
	isRefused := s.allowsOnlyPulls
	s.mu.Unlock()
	if isRefused {
		writeError(w, http.StatusForbidden, "DENIED", "User is not authorized to perform this action because no identity-based policy allows it")
	}
	return isRefused
}

// Block refuses the manifest or blob d of a repository, under any tag. Harbor answers 412, as for a
// vulnerable image, and the others 403, as Artifactory does for Xray.
func (s *Server) Block(name string, d digest.Digest) {
	s.withRepository(name, func(r *repository) { r.blocked = append(r.blocked, d) })
}

// refuseIfBlocked reports whether it has refused a request for a blocked manifest or blob.
func (s *Server) refuseIfBlocked(w http.ResponseWriter, name, reference string) bool {
	s.mu.Lock()
	r := s.repositories[name]
	isBlocked := r != nil && (slices.Contains(r.blocked, digest.Digest(reference)) || slices.Contains(r.blocked, r.tags[reference]))
	s.mu.Unlock()
	switch {
	case isBlocked && s.Host == string(Harbor):
		writeError(w, http.StatusPreconditionFailed, "PROJECTPOLICYVIOLATION", "the image has vulnerabilities, and cannot be pulled due to the configured policy")
	case isBlocked:
		writeError(w, http.StatusForbidden, "DENIED", name+" was not downloaded due to the download blocking policy configured in Xray")
	}
	return isBlocked
}

// LimitPages answers the request after every burst pages of lists with 429 and no Retry-After, as Quay
// does for a client that reads without a pause.
func (s *Server) LimitPages(burst int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pageBurst = burst
	s.pagesInBurst = 0
}

// isPageLimited counts a request for a page, and reports whether it exceeds the burst.
func (s *Server) isPageLimited() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pagesInBurst++
	if s.pageBurst == 0 || s.pagesInBurst <= s.pageBurst {
		return false
	}
	s.pagesInBurst = 0
	return true
}
