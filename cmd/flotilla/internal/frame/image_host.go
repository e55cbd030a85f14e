package frame

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// ImageUse says what a command does with the image that it is given.
type ImageUse int

// The uses of an image name.
const (
	ToChange ImageUse = iota
	ToRead
	ToPin // like ToChange, but the name may begin with the HOST:PORT of an upstream
)

// ChooseImageUse returns the use for a command that changes something only with a flag.
func ChooseImageUse(changes bool) ImageUse {
	if changes {
		return ToChange
	}
	return ToRead
}

// readHostTimeout limits how long a command that only reads waits for a host in the image's name.
const readHostTimeout = 3 * time.Second

// StripImageHost returns an image name without the registry's host, which docker needs. If the host is not one of the
// server's mesh, it refuses a change, and warns of a read.
func StripImageHost(ctx context.Context, r *cli.Remote, name string, use ImageUse) (string, error) {
	name = trimRegistryName(ctx, r, name)
	if use == ToPin {
		name = EscapeUpstreamPort(ctx, r, name)
	}
	host, rest := SplitImageHost(r, name)
	if host == "" {
		return name, nil
	}
	if use != ToRead {
		return rest, checkImageHost(ctx, r, host)
	}
	ctx, cancel := context.WithTimeout(ctx, readHostTimeout)
	defer cancel()
	if err := checkImageHost(ctx, r, host); errors.As(err, new(cli.UsageError)) { // the command's own request reports a server that fails
		r.Warn("the answer is from " + r.DisplayServer() + ": " + err.Error())
	}
	return rest, nil
}

// SplitImageHost returns the host of an image name, or "". A first component with a port is always a host. Without a
// port, only localhost and the host of --server count as hosts, because repositories may be named like hosts.
func SplitImageHost(r *cli.Remote, name string) (host, rest string) {
	host, rest, found := strings.Cut(name, "/")
	server, err := url.Parse(cli.WithScheme(r.Server))
	isServer := err == nil && strings.EqualFold(host, server.Hostname())
	if found && (isServer || strings.Contains(host, ":") || host == "localhost") {
		return host, rest
	}
	return "", name
}

// checkImageHost refuses a host that belongs to a registry other than the server's
// mesh. A mesh has many host names: its nodes, their aliases, and proxies. A host that is neither
// the server nor its public URL is therefore asked for its mesh ID.
func checkImageHost(ctx context.Context, r *cli.Remote, host string) error {
	if URLHasHost(cli.WithScheme(r.Server), host) {
		return nil
	}
	if u, err := url.Parse("//" + host); err != nil || u.Host != host || strings.HasSuffix(host, ":") {
		return cli.NewUsageError(errors.New("the name of an image must be HOST:PORT/NAME, or have no host"))
	}
	ours, err := r.Identify(ctx)
	if err != nil {
		return err
	}
	if URLHasHost(ours.PublicURL, host) {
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
	advice := "name it with --server, or leave the host out of the image's name"
	if folder := EscapeUpstreamPort(ctx, r, host+"/"); folder != host+"/" {
		advice = "the names of its mirrored images begin with " + folder
	}
	return cli.NewUsageError(fmt.Errorf("%s %s the mesh at %s; %s", host, why, r.DisplayServer(), advice))
}

// trimRegistryName removes the mesh's --registry-name from the start of an image name. It asks the
// server only if the name begins with something like a host, other than the server's.
func trimRegistryName(ctx context.Context, r *cli.Remote, name string) string {
	host, rest, found := strings.Cut(name, "/")
	if !found || !strings.ContainsAny(host, ".:") || URLHasHost(cli.WithScheme(r.Server), host) {
		return name
	}
	ours, _ := r.Identify(ctx) // the command's own request reports a server that fails
	if strings.EqualFold(host, ours.RegistryName) {
		return rest
	}
	return name
}

// EscapeUpstreamPort rewrites HOST:PORT/REPO as HOST_PORT/REPO, the mesh's name for the repository, if
// HOST:PORT is an upstream. The prefix would otherwise be mistaken for the mesh's own address. Other names
// are returned unchanged.
func EscapeUpstreamPort(ctx context.Context, r *cli.Remote, name string) string {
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

// IsUpstreamName reports whether repo starts with the host of an upstream, or the mesh has the wildcard
// upstream. It ignores errors, because the result is used only for hints.
func IsUpstreamName(ctx context.Context, r *cli.Remote, repo string) bool {
	list, _ := r.Client().Registries(ctx)
	return slices.ContainsFunc(list.Upstreams, func(u admin.Registry) bool {
		return !u.TakenOver && (u.Host == "*" || strings.HasPrefix(repo, strings.ReplaceAll(u.Host, ":", "_")+"/"))
	})
}

// URLHasHost reports whether the URL server has the given host and port.
func URLHasHost(server, host string) bool {
	u, err := url.Parse(server)
	return err == nil && auth.SameHost(u.Scheme, u.Host, host)
}
