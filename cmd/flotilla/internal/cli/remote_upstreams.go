package cli

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// ResolveUpstreamHost rewrites a name or pattern HOST:PORT/REPO as HOST_PORT/REPO, the mesh's name for the repository, if
// HOST:PORT is an upstream. It returns other names unchanged.
func (r *Remote) ResolveUpstreamHost(ctx context.Context, name string) string {
	host, _, hasFolder := strings.Cut(name, "/")
	if hasFolder && strings.Contains(host, ":") && r.hasUpstream(ctx, host) {
		return oci.EscapeHostIn(name)
	}
	return name
}

// hasUpstream ignores errors, because the command's own request reports a server that fails.
func (r *Remote) hasUpstream(ctx context.Context, host string) bool {
	public, _ := r.Client().Registries(ctx)
	if slices.ContainsFunc(public.Upstreams, func(u admin.Registry) bool { return !u.TakenOver && strings.EqualFold(u.Host, host) }) {
		return true
	}
	// Only the administrators' list has all upstreams, and tells whether one that was taken over has a folder.
	all, _ := r.Client().Upstreams(ctx)
	for _, u := range all.Upstreams {
		if strings.EqualFold(u.Host, host) {
			return true
		}
	}
	return false
}

const repositoryAnnotation = "flotilla-repository"

// MarkRepositoryFlag makes the command's Remote apply ResolveUpstreamHost to the values of a flag before the command runs.
func MarkRepositoryFlag(c *cobra.Command, name string) {
	_ = c.Flags().SetAnnotation(name, repositoryAnnotation, []string{"true"}) // it fails only for a flag that does not exist
}

func (r *Remote) resolveRepositoryFlags(c *cobra.Command) (err error) {
	c.Flags().Visit(func(flag *pflag.Flag) {
		if err == nil && flag.Annotations[repositoryAnnotation] != nil {
			err = r.resolveFlagValue(c.Context(), flag.Value)
		}
	})
	return err
}

func (r *Remote) resolveFlagValue(ctx context.Context, value pflag.Value) error {
	list, isList := value.(pflag.SliceValue)
	if !isList {
		return value.Set(r.ResolveUpstreamHost(ctx, value.String()))
	}
	names := list.GetSlice()
	for i, name := range names {
		names[i] = r.ResolveUpstreamHost(ctx, name)
	}
	return list.Replace(names)
}
