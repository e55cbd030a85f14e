package mirror

import (
	"context"
	"net/url"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// everything is the host of the upstream for all names that no other upstream has and
// that are not the mesh's own. Repositories have the same names there and here, so it
// has to be another mesh, or a registry that mirrors no other.
//
// Which names are the mesh's own is settled when the upstream is added or changed: those
// that its patterns leave out, and the repositories that are here then and did not come
// from it. All others are the upstream's, be they there or not yet: a push to a new name
// could otherwise hide a repository that the upstream gets later.
const everything = "*"

// maxExceptions bounds the repositories that are listed one by one in an upstream.
const maxExceptions = 10_000

// exceptions are the repositories of which the patterns of the upstream for all names do
// not say the truth.
type exceptions struct {
	Own  []string `json:"own,omitempty"`  // covered, and the mesh's own
	Left []string `json:"left,omitempty"` // not covered any more, with images that came from it
}

// covers reports whether a repository is mirrored from the upstream for all names.
func (u *upstreamConfig) covers(repo string) bool {
	if u == nil {
		return false
	}
	if _, left := slices.BinarySearch(u.Left, repo); left {
		return true
	}
	_, own := slices.BinarySearch(u.Own, repo)
	return !own && !u.Removed && u.Allows(repo)
}

// home returns the host of a URL, which names the upstream for all names in messages, and
// in references of clients that use it too.
func home(address string) string {
	u, err := url.Parse(address)
	if err != nil {
		return everything
	}
	return strings.ToLower(u.Host)
}

// LocalName is what a repository of the upstream is called here.
func (u *upstreamConfig) LocalName(name string) string {
	if u.Folder == everything {
		return name
	}
	return u.Folder + "/" + name
}

// Spec returns the settings of the upstream as they were given.
func (u *upstreamConfig) Spec() api.Upstream {
	s := u.Upstream
	if u.Folder == everything {
		s.Host = everything
	}
	return s
}

// Lookup returns the upstream of a repository by its name here, or nil.
func (s *upstreams) Lookup(repo string) *upstreamConfig {
	folder, _, within := strings.Cut(repo, "/")
	one, all := s.byFolder[folder], s.byFolder[everything]
	switch covered := all.covers(repo); {
	case within && one != nil && !(one.Removed && covered):
		return one
	case covered:
		return all
	}
	return nil
}

// except finds the repositories here that patterns alone would take for the mesh's own, or
// for the upstream's, once next is in place of what is there now.
func (m *Mirror) except(ctx context.Context, now *upstreams, next *upstreamConfig) (e exceptions, err error) {
	for p := (metadata.Page{N: 1000}); ; {
		list, err := m.Catalog.Repositories(ctx, p, func(string) bool { return true })
		if err != nil {
			return e, err
		}
		for _, repo := range list.Items {
			switch u, covered := now.Lookup(repo), !next.Removed && next.Allows(repo); {
			case covered && u == nil:
				e.Own = append(e.Own, repo)
			case !covered && u != nil && u.Folder == everything:
				e.Left = append(e.Left, repo)
			}
		}
		switch {
		case len(e.Own) > maxExceptions:
			return e, oci.ErrUnsupported.Because("the mesh has more than %d repositories of its own that this upstream would cover: leave their names out with --deny", maxExceptions)
		case len(e.Left) > maxExceptions:
			return e, oci.ErrUnsupported.Because("the mesh has images of more than %d repositories that this upstream would not cover any more: delete them first", maxExceptions)
		case !list.More || len(list.Items) == 0:
			slices.Sort(e.Own)
			slices.Sort(e.Left)
			return e, nil
		}
		p.Last = list.Items[len(list.Items)-1]
	}
}

// addEverything puts the upstream for all names in place, or changes it.
func (m *Mirror) addEverything(ctx context.Context, actor string, now *upstreams, r record) (everywhere bool, err error) {
	next := &upstreamConfig{record: r}
	if next.allow, err = patterns("allow", r.Allow); err == nil {
		next.deny, err = patterns("deny", r.Deny)
	}
	if err != nil {
		return false, err
	}
	if r.exceptions, err = m.except(ctx, now, next); err != nil {
		return false, err
	}
	var revision uint64
	if was := now.byFolder[everything]; was != nil {
		revision = was.Revision
	} else {
		// Until every node refuses pushes to its names, more of them can become the mesh's
		// own. So it is asked nothing before they have been listed once more.
		closed := r
		closed.Offline = true
		if everywhere, err = m.write(ctx, actor, everything, &closed, 0); err != nil {
			return everywhere, err
		}
		if err := m.Catalog.Sync(ctx); err != nil {
			return false, err
		}
		if r.exceptions, err = m.except(ctx, now, next); err != nil {
			return false, err
		}
		then, err := m.loadUpstreams()
		if err != nil {
			return false, err
		}
		if u := then.byFolder[everything]; u != nil {
			revision = u.Revision
		}
	}
	return m.write(ctx, actor, everything, &r, revision)
}

// removeEverything has nothing more mirrored from the upstream for all names. What came
// from it stays, and is served.
func (m *Mirror) removeEverything(ctx context.Context, actor string, now *upstreams) (done api.UpstreamChange, err error) {
	u := now.byFolder[everything]
	if u == nil {
		return done, oci.ErrNotFound.Because("there is no upstream for all names")
	}
	left := &record{Upstream: api.Upstream{Host: everything, URL: u.URL, Allow: u.Allow, Deny: u.Deny}, Removed: true}
	if left.exceptions, err = m.except(ctx, now, &upstreamConfig{record: *left}); err != nil {
		return done, err
	}
	if len(left.Left) == 0 {
		left = nil
	} else {
		done.Warnings = append(done.Warnings, "images of "+u.Host+" that are here stay, and are served; delete them, and remove it again, to push to their names, such as "+left.Left[0])
	}
	done.Everywhere, err = m.write(ctx, actor, everything, left, u.Revision)
	return done, err
}
