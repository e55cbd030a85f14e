package mirror

import (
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
