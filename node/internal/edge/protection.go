package edge

import (
	"maps"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

const (
	adviceAtSite    = "remove its pin at the centre and wait for its grace period, or delete it there, or stop following the centre: drop --edge-of, and run flotilla upstream remove '*'"
	adviceForBundle = "import a bundle without it, or run flotilla rm as an administrator or with the mesh's secret"
)

// ProtectFromRetention adds to p every tag that a list manages, since only the Applier removes those.
func (s *LedgerStore) ProtectFromRetention(p deletion.Protection) (deletion.Protection, error) {
	view, err := s.load()
	if err != nil {
		return p, err
	}
	p.IsListed = func(repo, tag string) bool { return view.Tags[repo+":"+tag].followsList() }
	p.HasListed = func(repo string) bool { return view.repos[repo] }
	return p, nil
}

// ProtectFromClient adds to p the listed tags and images that a client may not delete. While the mesh has a
// centre, nobody may delete what is on the site's own list, which keeps the site's reports true. An
// administrator may delete what bundles have brought. The list of a former centre protects nothing.
func (s *LedgerStore) ProtectFromClient(p deletion.Protection, hasCentre, isAdmin bool) (deletion.Protection, error) {
	view, err := s.load()
	if err != nil {
		return p, err
	}
	binding := maps.Clone(view.Scopes)
	maps.DeleteFunc(binding, func(name string, s *scope) bool {
		isFollowed := hasCentre && name == ""
		return !isFollowed && (isAdmin || s.IsPolled)
	})
	tags := map[sitelist.Name]bool{}
	images := map[imageRef]bool{}
	repos := map[string]bool{}
	for key, t := range view.Tags {
		// A tag that has left its list is still served during a hold, and until its replacement is complete.
		if name := parseName(key); isOnAnyList(binding, name) || (binding[t.Scope] != nil && !isAttachment(name, t.Current.Digest)) {
			tags[name] = true
			repos[name.Repo] = true
			images[imageRef{name.Repo, t.Current.Digest}], images[imageRef{name.Repo, t.Wanted}] = true, true
		}
	}
	p.IsListed = func(repo, tag string) bool { return tags[sitelist.Name{Repo: repo, Tag: tag}] }
	p.IsListedImage = func(repo string, d digest.Digest) bool { return images[imageRef{repo, d}] }
	p.HasListed = func(repo string) bool { return repos[repo] }
	switch {
	case !hasCentre || binding[""] == nil:
		p.ListedAdvice = adviceForBundle
	case len(binding) == 1:
		p.ListedAdvice = adviceAtSite
	default:
		p.ListedAdvice = adviceAtSite + "; if a bundle for patterns brought it, " + adviceForBundle
	}
	return p, nil
}

func isOnAnyList(scopes map[string]*scope, name sitelist.Name) bool {
	for _, s := range scopes {
		if _, isFound := s.List.Find(name); isFound {
			return true
		}
	}
	return false
}
