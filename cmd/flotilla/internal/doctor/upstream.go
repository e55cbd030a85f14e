package doctor

import (
	"cmp"
	"context"
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// formatFolder returns the start of the mesh's names for the repositories of an upstream.
func formatFolder(host string) string { return oci.EscapeHost(host) + "/" }

// findUpstream returns the online upstream of the repository. It reports false also if no login may list the upstreams.
func (d *doctor) findUpstream(ctx context.Context) (_ admin.Upstream, ok bool) {
	for _, s := range d.listAdminSessions() {
		list, err := d.newAPIClient(s).Upstreams(ctx)
		if isRefusal(err) {
			continue
		}
		all := slices.DeleteFunc(list.Upstreams, func(u admin.UpstreamStatus) bool { return u.Removed })
		i := slices.IndexFunc(all, func(u admin.UpstreamStatus) bool { return strings.HasPrefix(d.repo, formatFolder(u.Host)) })
		if i < 0 {
			i = slices.IndexFunc(all, func(u admin.UpstreamStatus) bool { return u.Host == "*" })
		}
		if i < 0 {
			break
		}
		return all[i].Upstream, !all[i].Offline
	}
	return admin.Upstream{}, false
}

// describeUpstreamRequest says where, and under which name, a pull would look for the image.
func (d *doctor) describeUpstreamRequest(u admin.Upstream) finding {
	address := u.Host
	if parsed, err := url.Parse(cmp.Or(u.URL, "https://"+u.Host)); err == nil {
		address = displayURL(parsed)
	}
	remote := options{repo: path.Join(u.Prefix, strings.TrimPrefix(d.repo, formatFolder(u.Host))), ref: d.ref}
	return unknown("the mesh has no copy of %s; the upstream at %s would be asked for %.300s", d.imageName(), address, remote.imageName()).
		withRemedy("if the pull fails, check that name there, and the upstream's URL, --prefix and --allow with flotilla upstream list; " +
			"an edge site gets only what its centre allows it")
}
