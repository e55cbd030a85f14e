package upstreams

import (
	"context"
	"net/url"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Wildcard is the host and folder of the upstream that serves every name which belongs neither to
// another upstream nor to the mesh. Repositories have the same names on both sides, so it must be
// another mesh, or a registry that mirrors no other.
//
// The mesh's own names are fixed when the upstream is added or changed: the names that its
// patterns exclude, and the repositories that exist then and did not come from it. Every other
// name is the upstream's, even if it does not exist there yet. Otherwise a push to a new name
// could hide a repository that the upstream gets later.
const Wildcard = "*"

// maxExceptions limits each list of exceptions.
const maxExceptions = 10_000

// exceptions lists, sorted, the repositories for which the wildcard upstream's patterns do not apply.
type exceptions struct {
	Own  []string `json:"own,omitempty"`  // match the patterns, but belong to the mesh
	Left []string `json:"left,omitempty"` // no longer match, but hold images from the upstream
	// OwnYields lets a site's list take over the repositories in Own. It is unset at a site that an earlier release
	// enrolled, whose clients may still push to them.
	OwnYields bool `json:"ownYields,omitempty"`
}

// keepsOwn reports whether the wildcard upstream u, which may be nil, is a centre whose list must leave repo to the site.
func (u *Upstream) keepsOwn(repo string) bool {
	if u == nil || !u.IsCentre() || u.OwnYields {
		return false
	}
	_, isOwn := slices.BinarySearch(u.Own, repo)
	return isOwn
}

// covers reports whether the wildcard upstream u serves repo. If repo is a pattern, it reports whether u may
// serve a matching repository. u may be nil.
func (u *Upstream) covers(repo string) bool {
	if u == nil || u.Adopted {
		return false
	}
	if _, isLeft := slices.BinarySearch(u.Left, repo); isLeft {
		return true
	}
	_, isOwn := slices.BinarySearch(u.Own, repo)
	if strings.Contains(repo, "*") {
		return !u.Removed && u.mayAllowPattern(repo)
	}
	return !isOwn && !u.Removed && u.Allows(repo)
}

// mayAllowPattern reports whether Allows may admit a repository that matches the pattern of a pin or sync.
func (u *Upstream) mayAllowPattern(pattern string) bool {
	parts := strings.Split(pattern, "/")
	for i, deny := range u.deny {
		// A wildcard of pattern is matched as text, which only a wildcard of deny can do.
		if deny.Match(parts) && (!strings.Contains(pattern, "**") || strings.HasSuffix(u.Deny[i], "**")) {
			return false
		}
	}
	return len(u.Allow) == 0 || slices.ContainsFunc(u.Allow, func(allow string) bool { return mayOverlap(parts, strings.Split(allow, "/")) })
}

// mayOverlap returns false only if no repository matches both patterns, which are split into components.
func mayOverlap(a, b []string) bool {
	for i := range min(len(a), len(b)) {
		switch {
		case a[i] == "**" || b[i] == "**":
			return true
		case strings.Contains(a[i], "*") && strings.Contains(b[i], "*"):
		case !oci.MatchTag(a[i], b[i]) && !oci.MatchTag(b[i], a[i]):
			return false
		}
	}
	return len(a) == len(b) || slices.Contains(a, "**") || slices.Contains(b, "**")
}

// wildcardHost returns the host of the wildcard upstream's URL. Messages use it, and so do clients
// that also pull from that registry directly.
func wildcardHost(rawURL string) string {
	u, err := url.Parse(rawURL)
	if err != nil {
		return Wildcard
	}
	return strings.ToLower(u.Host)
}

// findExceptions returns the exceptions that next needs, so that no existing repository changes
// its owner when next replaces the wildcard upstream of current.
func (s *Store) findExceptions(ctx context.Context, current Set, next record) (found exceptions, err error) {
	wildcard, err := compileUpstream(settings.Row[record]{ID: Wildcard, Value: next})
	if err != nil {
		return found, err
	}
	old := current.byFolder[Wildcard]
	found.OwnYields = wildcard.IsCentre() && (old == nil || !old.IsCentre() || old.OwnYields)
	for page := (metadata.Page{N: 1000}); ; {
		list, err := s.cfg.Catalog.Repositories(ctx, page, func(string) bool { return true })
		if err != nil {
			return found, err
		}
		for _, repo := range list.Items {
			switch u, matches := current.Lookup(repo), !next.Removed && wildcard.Allows(repo); {
			case matches && u == nil && (old.keepsOwn(repo) || s.cfg.IsFromCentre == nil || !s.cfg.IsFromCentre(repo)):
				found.Own = append(found.Own, repo)
			case !matches && u != nil && u.Folder == Wildcard:
				found.Left = append(found.Left, repo)
			}
		}
		switch {
		case len(found.Own) > maxExceptions:
			return found, oci.ErrUnsupported.Because("the mesh has more than %d repositories of its own that this upstream would cover: leave their names out with --deny", maxExceptions)
		case len(found.Left) > maxExceptions:
			return found, oci.ErrUnsupported.Because("the mesh has images of more than %d repositories that this upstream would not cover any more: delete them first", maxExceptions)
		case !list.More || len(list.Items) == 0:
			slices.Sort(found.Own)
			slices.Sort(found.Left)
			return found, nil
		}
		page.Last = list.Items[len(list.Items)-1]
	}
}

// putWildcard stages a new or changed wildcard upstream with its exceptions: the mesh's own
// repositories, which it must not hide.
//
// A new one takes two commits. The first stores it as pending, so that all nodes refuse pushes to
// mirrored names. The second adds the repositories that were created meanwhile to the exceptions,
// and brings it online.
func (s *Store) putWildcard(ctx context.Context, p *settings.Plan, current Set, next record) error {
	stage := func(ctx context.Context, p *settings.Plan, r record) (err error) {
		if r.exceptions, err = s.findExceptions(ctx, current, r); err != nil {
			return err
		}
		return s.table.Put(p, Wildcard, r)
	}
	if current.byFolder[Wildcard] != nil {
		return stage(ctx, p, next)
	}
	p.AfterCommit(func(ctx context.Context, result *settings.Result) error {
		second, err := settings.Update(ctx, s.cfg.Settings, p.Actor(), func(p *settings.Plan) error { return stage(ctx, p, next) })
		result.Merge(second)
		return err
	})
	pending := next
	pending.Offline = true
	pending.Pending = true
	return stage(ctx, p, pending)
}

// deleteWildcard stages the removal of the wildcard upstream. Its images stay, and are served.
func (s *Store) deleteWildcard(ctx context.Context, p *settings.Plan, current Set) (err error) {
	u := current.byFolder[Wildcard]
	if u == nil {
		return oci.ErrNotFound.Because("there is no upstream '*'")
	}
	removed := record{Upstream: admin.Upstream{Host: Wildcard, URL: u.URL, Allow: u.Allow, Deny: u.Deny}, Removed: true}
	if removed.exceptions, err = s.findExceptions(ctx, current, removed); err != nil {
		return err
	}
	if len(removed.Left) == 0 {
		return s.table.Delete(p, Wildcard)
	}
	p.Warnf("images of %s that are cached stay, and are served; delete them, and remove it again, to push to their names, such as %s", u.Host, removed.Left[0])
	return s.table.Put(p, Wildcard, removed)
}
