package upstreams

import (
	"net/url"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// normalizePrefix validates the prefix of u. If the URL has the form https://HOST/v2/PREFIX, as used with
// containerd's override_path, it moves the prefix from the URL to u.Prefix.
func normalizePrefix(u *admin.Upstream) error {
	invalid := oci.ErrUnsupported.Because
	u.Prefix = strings.Trim(u.Prefix, "/")
	origin, path := splitURL(u.URL)
	if inURL, ok := strings.CutPrefix(path, "v2/"); ok {
		if u.Prefix != "" && u.Prefix != inURL {
			return invalid("the URL has the prefix %.80q after /v2/, and the prefix is %.80q: give only one", inURL, u.Prefix)
		}
		u.URL = origin
		u.Prefix = inURL
	}
	switch {
	case u.Prefix == "":
		return nil
	case oci.CheckName(u.Prefix) != nil:
		return invalid("the prefix %.80q is not the start of a repository name, such as hub or project/cache", u.Prefix)
	case u.Host == Wildcard: // a client that names the URL's host would get another repository than from that host
		return invalid("the upstream '*' keeps the names, so it takes no prefix: add an upstream for each host, or select names with --allow")
	case u.URL == "":
		return invalid("a prefix needs the URL of the registry that has the images of %s below it; to mirror only some repositories, use --allow", u.Host)
	}
	return nil
}

// splitURL returns the scheme and host of a URL, and its path without the slashes at either end.
func splitURL(rawURL string) (origin, path string) {
	u, err := url.Parse(rawURL)
	if err != nil {
		return rawURL, ""
	}
	return u.Scheme + "://" + u.Host, strings.Trim(u.Path, "/")
}

// warnOfURLPath warns how a path in the upstream's URL will be used. Some registries serve their API below a
// path, but more often the operator means a prefix, and would get only 404s.
func warnOfURLPath(p *settings.Plan, u admin.Upstream) {
	origin, path := splitURL(u.URL)
	if path == "" || path == "v2" {
		return
	}
	if before, after, hasRoot := strings.Cut(path+"/", "/v2/"); hasRoot {
		advice := "--url " + origin + "/" + before
		if after != "" {
			advice += " --prefix " + strings.TrimSuffix(after, "/")
		}
		p.Warnf("requests go to %s/%s/v2/; if that has one /v2/ too many, run flotilla upstream set with %s", origin, path, advice)
	} else if u.Prefix == "" && u.Host != Wildcard {
		p.Warnf("requests go to %[1]s/%[2]s/v2/; if %[2]s is a part of the image names there, as a Harbor project is, run flotilla upstream set with --url %[1]s --prefix %[2]s", origin, path)
	}
}
