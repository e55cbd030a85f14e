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
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// ImageUse says what a command does with the image that it is given.
type ImageUse int

// The uses of an image name.
const (
	ToChange ImageUse = iota
	ToRead
	ToVerify // like ToRead, but a pipeline acts on the exit code, and would miss a warning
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

// These errors stand between the two hosts in a refusal of checkImageHost.
var (
	errOtherRegistry = errors.New("is a different registry from")
	errUnidentified  = errors.New("could not be identified as")
)

// StripImageHost returns the mesh's name for an image: without the registry's host, which docker needs, or in the folder
// of its upstream. For any other host, it refuses a change, and warns of a read.
func StripImageHost(ctx context.Context, r *cli.Remote, name string, use ImageUse) (string, error) {
	name = trimRegistryName(ctx, r, name)
	host, rest := SplitImageHost(r, name)
	if host == "" {
		return name, nil
	}
	if URLHasHost(cli.WithScheme(r.Server), host) {
		return r.ResolveUpstreamHost(ctx, rest), nil
	}
	if resolved := r.ResolveUpstreamHost(ctx, name); resolved != name {
		return resolved, nil
	}
	if use == ToChange {
		return rest, checkImageHost(ctx, r, host)
	}
	checkCtx, cancel := context.WithTimeout(ctx, readHostTimeout)
	defer cancel()
	err := checkImageHost(checkCtx, r, host)
	switch {
	case !errors.As(err, new(cli.UsageError)): // the command's own request reports a server that fails
		return rest, nil
	case hasImagesOf(ctx, r, host):
		return oci.EscapeHostIn(name), nil
	case use == ToVerify && errors.Is(err, errOtherRegistry):
		return "", err
	}
	r.Warn("the answer is from " + r.DisplayServer() + ": " + err.Error())
	return rest, nil
}

// hasImagesOf reports whether the mesh has a folder for a host with a port, as a site has for an upstream of its centre.
func hasImagesOf(ctx context.Context, r *cli.Remote, host string) bool {
	if !strings.Contains(host, ":") {
		return false
	}
	folder := oci.EscapeHost(host) + "/"
	list, _ := r.Client().Images(ctx, folder+"**") // the account may lack the right to list
	return len(list.Images) > 0 && strings.HasPrefix(list.Images[0].Repository, folder)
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
	why := errUnidentified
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
		why = errOtherRegistry
		break
	}
	advice := "name it with --server, or leave the host out of the image's name"
	if hasImagesOf(ctx, r, host) {
		advice = "the names of its mirrored images begin with " + oci.EscapeHost(host) + "/"
	}
	return cli.NewUsageError(fmt.Errorf("%s %w the mesh at %s; %s", host, why, r.DisplayServer(), advice))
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

// IsUpstreamName reports whether repo starts with the host of an upstream, or the mesh has the wildcard
// upstream. It ignores errors, because the result is used only for hints.
func IsUpstreamName(ctx context.Context, r *cli.Remote, repo string) bool {
	list, _ := r.Client().Registries(ctx)
	return slices.ContainsFunc(list.Upstreams, func(u admin.Registry) bool {
		return !u.TakenOver && (u.Host == "*" || strings.HasPrefix(repo, oci.EscapeHost(u.Host)+"/"))
	})
}

// URLHasHost reports whether the URL server has the given host and port.
func URLHasHost(server, host string) bool {
	u, err := url.Parse(server)
	return err == nil && auth.SameHost(u.Scheme, u.Host, host)
}
