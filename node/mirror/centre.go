package mirror

import (
	"cmp"
	"context"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// A site mirrors its centre as the wildcard upstream. The tags on its list move only when the list
// says so, and are answered from the metadata: asking the centre would bypass windows and groups. A
// listed tag of which the site has no version yet is pulled through like any other.

// SiteList knows what site lists have set in this mesh. Its methods read only local state.
type SiteList interface {
	HasTag(repo, tag string) bool
	HasRepository(repo string) bool
}

// isCentre reports whether u is the centre of this site.
func isCentre(u *upstreamConfig) bool {
	siteUsername, _ := sitelist.Credentials("", "")
	return u.Folder == upstreams.Wildcard && u.Username == siteUsername
}

// isListed reports whether a tag of u follows the site list.
func (m *Mirror) isListed(u *upstreamConfig, tag reference) bool {
	return m.SiteList != nil && isCentre(u) && m.SiteList.HasTag(tag.repo, tag.name)
}

// CheckFromCentre returns an error unless repo belongs to the wildcard upstream, which a site keeps for its centre.
func (m *Mirror) CheckFromCentre(repo string) error {
	if u := m.upstreams.Current().Lookup(repo); u == nil || u.Folder != upstreams.Wildcard {
		return oci.ErrDenied.Because("%s is a repository of this site or of another upstream, so the centre's is not copied", repo)
	}
	return nil
}

// ReceivedFromCentre returns the bytes of manifests and blobs that this node has downloaded from the
// centre since it started, for clients too.
func (m *Mirror) ReceivedFromCentre() (bytes int64) {
	u := m.upstreams.Current().ByFolder(upstreams.Wildcard)
	if u == nil || !isCentre(u) {
		return 0
	}
	stats := m.statsFor(u.Host)
	stats.mu.Lock()
	defer stats.mu.Unlock()
	for _, n := range stats.count.Received {
		bytes += n
	}
	return bytes
}

// HasCentre reports whether the wildcard upstream is a centre, and whether an operator has taken it offline.
func (m *Mirror) HasCentre() (has, isOffline bool) {
	u := m.upstreams.Current().ByFolder(upstreams.Wildcard)
	has = u != nil && isCentre(u)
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
	spec, old := admin.Upstream{Host: upstreams.Wildcard}, set.ByFolder(upstreams.Wildcard)
	if old != nil && !old.Removed {
		if !isCentre(old) && strings.TrimRight(old.URL, "/") != c.URL {
			return oci.ErrConflict.Because("the upstream * is %s, but a site needs it for its centre: run flotilla upstream remove '*'", old.Host)
		}
		spec = old.Spec()
		spec.Offline = spec.Offline && !old.Pending
	}
	spec.URL, spec.CA, spec.Helper = c.URL, cmp.Or(c.CA, spec.CA), ""
	spec.Username, spec.Password = sitelist.Credentials(c.Site, c.Secret)
	if old != nil && isCentre(old) && !old.Pending && old.URL == spec.URL && strings.TrimSpace(old.CA) == strings.TrimSpace(spec.CA) {
		if password, err := m.upstreams.Password(old); err == nil && password == spec.Password {
			return nil
		}
	}
	_, err = m.Add(ctx, "", spec)
	return err
}
