package mirror

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// A site mirrors its centre as the wildcard upstream. The tags on its list move only when the list
// says so, and are answered from the metadata: asking the centre would bypass windows and groups. A
// listed tag of which the site has no version yet is pulled through, but no pull sets it.

// SiteList knows what site lists have set in this mesh. Its methods read only local state.
type SiteList interface {
	HasTag(repo, tag string) bool
	HasRepository(repo string) bool
	// IsCurrentImage reports whether the list has switched a tag of repo to d.
	IsCurrentImage(repo string, d digest.Digest) bool
	upstreams.SiteList
}

// CentreNames returns the hosts by which image references name this site's centre, the usual one first. The result
// must not be modified.
func (m *Mirror) CentreNames() []string { return m.upstreams.Current().CentreNames() }

// maxAncestors limits the manifests that isPartOfCurrentImage reads.
const maxAncestors = 128

// isPartOfCurrentImage reports whether d is an image that the site's list has brought, or one of its children or
// attachments. The site has the referrers of those. For an image that is pulled through, only the centre has them.
func (m *Mirror) isPartOfCurrentImage(ctx context.Context, repo string, d digest.Digest) bool {
	if m.SiteList == nil || !m.upstreams.Current().IsFollowed(repo) {
		return false
	}
	ancestors := []digest.Digest{d}
	for i := 0; i < min(len(ancestors), maxAncestors); i++ {
		if m.SiteList.IsCurrentImage(repo, ancestors[i]) {
			return true
		}
		parsed, _, err := m.readManifest(ctx, repo, ancestors[i])
		isUnlinked := func(b oci.Descriptor) bool { return !m.isLinked(repo, b, true) }
		if err != nil || slices.ContainsFunc(parsed.Blobs, isUnlinked) { // such as a platform that the pin leaves out
			continue
		}
		parents, _ := m.Catalog.NamedBy(repo, ancestors[i]) // after a failure, the centre is asked
		if parsed.Subject != nil {
			parents = append(parents, parsed.Subject.Digest)
		}
		ancestors = append(ancestors, slices.DeleteFunc(parents, func(p digest.Digest) bool { return slices.Contains(ancestors, p) })...)
	}
	return false
}

// isListed reports whether a tag of u follows the site list.
func (m *Mirror) isListed(u *upstreamConfig, tag reference) bool {
	return m.SiteList != nil && u.IsCentre() && m.SiteList.HasTag(tag.repo, tag.name)
}

// CheckFromCentre returns an error unless repo belongs to the wildcard upstream, which a site keeps for its centre.
func (m *Mirror) CheckFromCentre(repo string) error {
	if u := m.upstreams.Current().Lookup(repo); u == nil || u.Folder != upstreams.Wildcard {
		return oci.ErrDenied.Because("%s is a repository of this site or of another upstream, so the centre's is not copied: to hand over the site's own, run flotilla upstream remove '*' there", repo)
	}
	return nil
}

// HasCentre reports whether the wildcard upstream is a centre, and whether an operator has taken it offline.
func (m *Mirror) HasCentre() (has, isOffline bool) {
	u := m.upstreams.Current().ByFolder(upstreams.Wildcard)
	has = u != nil && u.IsCentre()
	return has, has && u.Offline && !u.Pending
}

// Centre is the address of a site's centre, and the site's credentials there.
type Centre struct{ URL, CA, Site, Secret string }

// FollowCentre makes c the wildcard upstream, and keeps that upstream's other settings. If it is
// already, FollowCentre reads only local state.
func (m *Mirror) FollowCentre(ctx context.Context, c Centre) error {
	set, err := m.upstreams.Load()
	if err != nil {
		return err
	}
	spec := admin.Upstream{Host: upstreams.Wildcard}
	old := set.ByFolder(upstreams.Wildcard)
	if old != nil && !old.Removed {
		if !old.IsCentre() && strings.TrimRight(old.URL, "/") != c.URL {
			return oci.ErrConflict.Because("the upstream * is %s, but a site needs it for its centre: run flotilla upstream remove '*'", old.Host)
		}
		spec = old.Spec()
		spec.Offline = spec.Offline && !old.Pending
	}
	spec.URL, spec.CA, spec.Helper = c.URL, cmp.Or(c.CA, spec.CA), ""
	spec.Username, spec.Password = sitelist.Credentials(c.Site, c.Secret)
	// Storing the upstream again ends the exceptions for listed repositories. They stay the centre's when they leave
	// the list, because images that were pulled through may lack blobs.
	if old != nil && old.IsCentre() && !old.Pending && !slices.ContainsFunc(old.Own, set.IsFollowed) && old.URL == spec.URL && strings.TrimSpace(old.CA) == strings.TrimSpace(spec.CA) {
		if password, err := m.upstreams.Password(old); err == nil && password == spec.Password {
			return nil
		}
	}
	return m.upstreams.PutCentre(ctx, spec)
}
