package main

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// checkImageHost refuses an image name whose host belongs to a registry other than the server's
// mesh. A mesh has many host names: its nodes, their aliases, and proxies. A host that is neither
// the server nor its public URL is therefore asked for its mesh ID.
func (r *remote) checkImageHost(ctx context.Context, name string) error {
	host, _, _ := strings.Cut(name, "/")
	if r.trimRegistryHost(name) == name || urlHasHost(cli.WithScheme(r.Server), host) {
		return nil
	}
	if u, err := url.Parse("//" + host); err != nil || u.Host != host {
		return cli.NewUsageError(fmt.Errorf("the name of an image must be HOST:PORT/%s, or have no host", r.trimRegistryHost(name)))
	}
	ours, err := r.Identify(ctx)
	if err != nil {
		return err
	}
	if urlHasHost(ours.PublicURL, host) {
		return nil
	}
	schemes := []string{"http://", "https://"}
	why := "could not be identified as"
	if strings.HasPrefix(r.Server, "https://") {
		schemes = []string{"https://", "http://"}
	}
	for _, scheme := range schemes {
		other := cli.Remote{Server: scheme + host, CA: r.CA, Insecure: r.Insecure}
		theirs, err := other.Identify(ctx)
		if err != nil || theirs.MeshID == "" || ours.MeshID == "" {
			continue
		}
		if theirs.MeshID == ours.MeshID {
			return nil
		}
		why = "is a different registry from"
		break
	}
	return cli.NewUsageError(fmt.Errorf("%s %s the mesh at %s; name it with --server, or leave the host out of the image's name", host, why, r.DisplayServer()))
}

// trimRegistryName removes the mesh's --registry-name from the start of an image name. It asks the
// server only if the name begins with something like a host, other than the server's.
func (r *remote) trimRegistryName(ctx context.Context, name string) string {
	host, rest, found := strings.Cut(name, "/")
	if !found || !strings.ContainsAny(host, ".:") || urlHasHost(cli.WithScheme(r.Server), host) {
		return name
	}
	ours, _ := r.Identify(ctx) // the command's own request reports a server that fails
	if strings.EqualFold(host, ours.RegistryName) {
		return rest
	}
	return name
}

// escapeUpstreamPort rewrites HOST:PORT/REPO as HOST_PORT/REPO, the mesh's name for the repository, if
// HOST:PORT is an upstream. The prefix would otherwise be mistaken for the mesh's own address. Other names
// are returned unchanged.
func (r *remote) escapeUpstreamPort(ctx context.Context, name string) string {
	host, rest, found := strings.Cut(name, "/")
	if !found || !strings.Contains(host, ":") {
		return name
	}
	list, _ := r.Client().Upstreams(ctx) // the command's own request reports a server that fails
	for _, u := range list.Upstreams {
		if strings.EqualFold(u.Host, host) {
			return strings.ReplaceAll(strings.ToLower(host), ":", "_") + "/" + rest
		}
	}
	return name
}

// isUpstreamName reports whether repo starts with the host of an upstream, or the mesh has the wildcard
// upstream. It ignores errors, because the result is used only for hints.
func (r *remote) isUpstreamName(ctx context.Context, repo string) bool {
	list, _ := r.Client().Registries(ctx)
	return slices.ContainsFunc(list.Upstreams, func(u admin.Registry) bool {
		return !u.TakenOver && (u.Host == "*" || strings.HasPrefix(repo, strings.ReplaceAll(u.Host, ":", "_")+"/"))
	})
}

// urlHasHost reports whether the URL server has the given host and port.
func urlHasHost(server, host string) bool {
	u, err := url.Parse(server)
	return err == nil && auth.SameHost(u.Scheme, u.Host, host)
}
