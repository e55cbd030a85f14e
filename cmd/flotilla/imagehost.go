package main

import (
	"context"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/client"
)

// checkHost refuses a name with the host of another registry than the server's mesh.
// A mesh has many hosts: its nodes, their aliases and proxies. So a host that is neither
// the server's nor that of its public URL is asked which mesh it is.
func (r *remote) checkHost(ctx context.Context, name string) error {
	host, _, _ := strings.Cut(name, "/")
	if r.withoutHost(name) == name || hasHost(withScheme(r.server), host) {
		return nil
	}
	if u, err := url.Parse("//" + host); err != nil || u.Host != host {
		return usageError{fmt.Errorf("the name of an image must be HOST:PORT/%s, or have no host", r.withoutHost(name))}
	}
	ours, err := r.identify(ctx)
	if err != nil {
		return err
	}
	if hasHost(ours.PublicURL, host) {
		return nil
	}
	schemes, why := []string{"http://", "https://"}, "could not be identified as"
	if strings.HasPrefix(r.server, "https://") {
		schemes = []string{"https://", "http://"}
	}
	for _, scheme := range schemes {
		other := remote{server: scheme + host, ca: r.ca, insecure: r.insecure}
		theirs, err := other.identify(ctx)
		if err != nil || theirs.MeshID == "" || ours.MeshID == "" {
			continue
		}
		if theirs.MeshID == ours.MeshID {
			return nil
		}
		why = "is another registry than"
		break
	}
	return usageError{fmt.Errorf("%s %s the mesh at %s; name it with --server, or leave the host out of the image's name", host, why, r.at())}
}

// hasHost reports whether a URL has this host and port.
func hasHost(server, host string) bool {
	u, err := url.Parse(server)
	return err == nil && auth.SameHost(u.Scheme, u.Host, host)
}

// identify asks the server which mesh it belongs to, with a short timeout and no credentials.
func (r *remote) identify(ctx context.Context) (client.Identity, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	return r.client().Identify(ctx)
}
