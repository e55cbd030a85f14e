package edge

import (
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// followedContent indexes what the site's own list has named, for the requests of clients.
type followedContent struct {
	repos  map[string]bool
	images map[imageRef]bool // the current one of each tag
}

func indexFollowed(l *ledger) followedContent {
	c := followedContent{map[string]bool{}, map[imageRef]bool{}}
	own := l.Scopes[""]
	if own == nil {
		return c
	}
	for key, t := range l.Tags {
		name := parseName(key)
		if _, isListed := own.List.Find(name); isListed || t.Scope == "" {
			c.repos[name.Repo] = true
			c.images[imageRef{name.Repo, t.Current.Digest}] = true
		}
	}
	return c
}

// FollowedRepositories returns the repositories with a tag of the site's own list. The set must not be modified.
func (s *LedgerStore) FollowedRepositories() map[string]bool {
	if view := s.loadOrLast(); view != nil {
		return view.followed.repos
	}
	return nil
}

// IsCurrentImage reports whether the site's own list has switched a tag of repo to d.
func (s *LedgerStore) IsCurrentImage(repo string, d digest.Digest) bool {
	view := s.loadOrLast()
	return view != nil && view.followed.images[imageRef{repo, d}]
}

// CheckStocked returns nil if the site holds all images of a list, which need not be the newest. It reads only
// local state. The error names no image, because clients without an account see it.
func (s *Site) CheckStocked() (isSite bool, err error) {
	stored := s.storedScope()
	hasCentre, _ := s.cfg.Mirror.HasCentre()
	switch {
	case s.cfg.URL == "" && !hasCentre && (stored.List.Hash == "" || stored.IsPolled):
		return false, oci.ErrUnavailable.Because("this mesh follows no centre, and has imported no bundle for a site")
	case stored.List.Hash == "":
		return true, oci.ErrUnavailable.Because("this site has not received its desired tags from the centre: see flotilla edge status")
	case stored.Complete == "":
		return true, oci.ErrUnavailable.Because("this site is out of sync, because pinned images are missing: see flotilla edge status")
	}
	return true, nil
}
