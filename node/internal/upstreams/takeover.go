package upstreams

import (
	"context"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// A take-over ends a migration in two commits. The first sets TakenOver: the upstream is offline,
// and its host name leads to its repositories. The second sets Adopted, after package mirror has
// linked their cached blobs: from then on Lookup does not find them, so they are the mesh's own. No
// repository is renamed, so the access policy keeps one name for each.

// IsAdopting reports whether the registry was taken over, and its repositories are still mirrored.
func (u *Upstream) IsAdopting() bool { return u.TakenOver && !u.Adopted }

// TakenOverName returns the mesh's name for the repository name of the registry host, if that
// registry was taken over. The name may begin with the host, and must if host is empty.
func (s Set) TakenOverName(host, name string) (repo string, ok bool) {
	if len(s.takenOver) == 0 {
		return "", false
	}
	var u *Upstream
	if host != "" {
		u = s.findTakenOver(host)
	} else if first, _, hasFolder := strings.Cut(name, "/"); hasFolder {
		u = s.takenOver[first]
	}
	if u == nil {
		return "", false
	}
	return u.LocalName(strings.TrimPrefix(name, FolderOf(u.Host)+"/")), true
}

// findTakenOver returns the taken-over registry for host, or nil. Default ports are optional, because clients
// and proxies add or omit them. Any other port identifies a different registry, which may be the mesh itself.
func (s Set) findTakenOver(host string) *Upstream {
	name, port, _ := strings.Cut(strings.ToLower(host), ":")
	name = strings.TrimSuffix(name, ".")
	candidates := []string{name + "_" + port}
	switch port {
	case "":
		candidates = []string{name, name + "_443", name + "_80"}
	case "443", "80":
		candidates = append(candidates, name)
	}
	for _, folder := range candidates {
		if u := s.takenOver[folder]; u != nil {
			return u
		}
	}
	return nil
}

// withoutConnection returns the settings that a registry keeps when it is taken over. It is never
// contacted again, so its credentials go.
func withoutConnection(u admin.Upstream) admin.Upstream {
	return admin.Upstream{Host: u.Host, URL: u.URL, Allow: u.Allow, Deny: u.Deny, Offline: true, TakenOver: true}
}

// TakeOver stages the take-over of an existing upstream.
func (s *Store) TakeOver(ctx context.Context, p *settings.Plan, host string) error {
	u, err := s.Find(p, host)
	if err != nil || u.TakenOver {
		return err
	}
	spec, err := Normalize(withoutConnection(u.Spec()))
	if err != nil {
		return err
	}
	return s.Put(ctx, p, spec)
}

// putTakenOver stages the upstream spec for a registry that is being taken over, or has already been taken
// over.
func (s *Store) putTakenOver(ctx context.Context, p *settings.Plan, set Set, spec admin.Upstream) (err error) {
	folder := FolderOf(spec.Host)
	if !spec.TakenOver { // an old script or document must not hand the repositories back
		return oci.ErrConflict.Because("%s was taken over, and its repositories are the mesh's own: set takenOver in the document, or first run flotilla upstream take-over --undo %s", spec.Host, QuoteHost(spec))
	}
	if folder == dockerHub {
		return oci.ErrUnsupported.Because("Docker Hub cannot be taken over; to stop contacting it, set it offline")
	}
	next := record{Upstream: spec}
	old := set.byFolder[folder]
	switch {
	case old != nil && old.Adopted:
		next.Adopted = true
		next.exceptions = old.exceptions
		return s.table.Put(p, folder, next)
	case old == nil && set.byFolder[Wildcard] == nil: // nothing under its names was ever mirrored
		next.Adopted = true
		return s.table.Put(p, folder, next)
	case folder == Wildcard:
		if next.exceptions, err = s.findExceptions(ctx, set, next); err != nil {
			return err
		}
	}
	if err := s.checkNoneExcluded(ctx, set, folder, next); err != nil {
		return err
	}
	return s.table.Put(p, folder, next)
}

// checkNoneExcluded returns ErrConflict if the mesh has a repository of the upstream that the allow and deny
// patterns of next exclude. The patterns hide such a repository from all clients, and a take-over would
// expose it, because they then stop applying.
func (s *Store) checkNoneExcluded(ctx context.Context, set Set, folder string, next record) error {
	u, err := compileUpstream(settings.Row[record]{ID: folder, Value: next})
	if err != nil {
		return err
	}
	list, err := s.cfg.Catalog.Repositories(ctx, metadata.Page{N: 1}, func(repo string) bool {
		owner := set.Lookup(repo)
		return owner != nil && owner.Folder == folder && !u.Allows(u.RemoteName(repo))
	})
	if err != nil || len(list.Items) == 0 {
		return err
	}
	return oci.ErrConflict.Because("the mesh has images that the patterns of %s hide, such as in %s, and a take-over would serve them: delete them, or change --allow and --deny", u.Host, list.Items[0])
}

// MarkAdopted stages the end of the take-over of u. It returns ErrConflict if u has changed.
func (s *Store) MarkAdopted(p *settings.Plan, u *Upstream) error {
	return s.edit(p, u.Spec().Host, func(current *Upstream, r *record) error {
		if current.Revision != u.Revision && !current.Adopted {
			return oci.ErrConflict.Because("the settings of %s changed during its take-over", u.Host)
		}
		r.Adopted = true
		return nil
	})
}

// UndoTakeOver stages the return of a registry that was taken over to an offline upstream.
func (s *Store) UndoTakeOver(p *settings.Plan, host string) error {
	return s.edit(p, host, func(u *Upstream, r *record) error {
		if !u.TakenOver {
			return oci.ErrConflict.Because("%s was not taken over", u.Host)
		}
		r.TakenOver = false
		r.Adopted = false
		p.Warnf("%s is an offline upstream again, without its credentials; to mirror it, point its DNS name back at it, and run %s --offline=false with them", u.Host, u.setCommand())
		return nil
	})
}

// SetOffline stages a change of Offline that keeps all other settings.
func (s *Store) SetOffline(p *settings.Plan, host string, isOffline bool) error {
	return s.edit(p, host, func(u *Upstream, r *record) error {
		if err := u.checkEditable(); err != nil {
			return err
		}
		if u.Offline && !isOffline {
			p.Warnf("%s is online again: its tags replace any that were pushed here while it was offline, and a sync with --prune removes those that it lacks", u.Host)
		}
		r.Offline = isOffline
		return nil
	})
}

// deleteTakenOver is Delete for a registry whose repositories are the mesh's own.
func (s *Store) deleteTakenOver(p *settings.Plan, u *Upstream) error {
	p.Warnf("the mesh no longer answers for %s; its repositories stay, as %s**", u.Host, u.LocalName(""))
	return s.table.Delete(p, u.Folder)
}

// Find returns the upstream of a host, which may be Wildcard, or ErrNotFound.
func (s *Store) Find(from settings.Reader, host string) (*Upstream, error) {
	set, err := s.LoadFrom(from)
	if err != nil {
		return nil, err
	}
	if u := set.byFolder[FolderOf(host)]; u != nil {
		return u, nil
	}
	return nil, oci.ErrNotFound.Because("%.80q is not mirrored", host)
}

// edit stages a change of the stored record of an upstream.
func (s *Store) edit(p *settings.Plan, host string, change func(*Upstream, *record) error) error {
	u, err := s.Find(p, host)
	if err != nil {
		return err
	}
	r := u.record
	r.Upstream = u.Spec()
	if err := change(u, &r); err != nil {
		return err
	}
	return s.table.Put(p, u.Folder, r)
}
