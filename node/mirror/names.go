package mirror

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// dockerHub is the name of Docker Hub in references; dockerNames are others that
// clients have for it.
const dockerHub = "docker.io"

var dockerNames = []string{"index.docker.io", "registry-1.docker.io", "registry.hub.docker.com"}

// folderOf returns the first component of the repositories that mirror the registry
// host. A port's colon cannot be in it.
func folderOf(host string) string {
	host = strings.ToLower(host)
	if slices.Contains(dockerNames, host) {
		return dockerHub
	}
	return strings.ReplaceAll(host, ":", "_")
}

// Resolve implements api.Mirror. Clients name the host in the query, at the
// beginning of the path, or in both places.
func (m *Mirror) Resolve(host, name string) (repo string, ok bool) {
	all := m.upstreamSet()
	first, rest, within := strings.Cut(name, "/")
	folder := folderOf(first)
	switch {
	case host == "" && !within:
		return name, all.Lookup(name) != nil
	case host != "" && (!within || folder != folderOf(host)):
		folder, rest = folderOf(host), name
	}
	repo = inFolder(folder, rest)
	u := all.Lookup(repo)
	if u != nil && u.Folder == everything && folder == folderOf(u.Host) {
		return m.Resolve("", rest) // its own repositories have no host before them, here as there
	}
	return repo, u != nil
}

// Names returns a function that reports whether a repository is mirrored, by the settings
// as they are now. It reads none, so that it may be called where the metadata is locked.
func (m *Mirror) Names() func(repo string) bool {
	all := m.upstreamSet()
	return func(repo string) bool { return all.Lookup(repo) != nil }
}

// inFolder returns what a repository of the registry that folder stands for is called.
func inFolder(folder, name string) string {
	if folder == dockerHub && !strings.Contains(name, "/") {
		name = "library/" + name
	}
	return folder + "/" + name
}

// upstreamFor returns the upstream of a mirrored repository, and what that calls it.
// ErrDenied where its settings leave the repository out.
func (m *Mirror) upstreamFor(repo string) (*upstreamConfig, string, error) {
	u := m.upstreamSet().Lookup(repo)
	if u == nil {
		return nil, "", oci.ErrNameUnknown // it was removed just now
	}
	name := strings.TrimPrefix(repo, u.LocalName(""))
	if !u.Allows(name) {
		return nil, "", oci.ErrDenied.Because("the settings of the upstream %s do not let it mirror %s", u.Host, name)
	}
	return u, name, nil
}

// upstreamForPeer is of where another node asks. That may know of an upstream which this replica has yet
// to hear of, since its own node has just joined.
func (m *Mirror) upstreamForPeer(ctx context.Context, repo string) (*upstreamConfig, string, error) {
	u, name, err := m.upstreamFor(repo)
	if !errors.Is(err, oci.ErrNameUnknown) {
		return u, name, err
	}
	if err := m.Catalog.Sync(ctx); err != nil {
		return nil, "", err
	}
	return m.upstreamFor(repo)
}

// Allows reports whether the settings let a repository be mirrored.
func (u *upstreamConfig) Allows(name string) bool {
	parts := oci.Components(name)
	matches := func(p oci.Pattern) bool { return p.Match(parts) }
	return (len(u.allow) == 0 || slices.ContainsFunc(u.allow, matches)) && !slices.ContainsFunc(u.deny, matches)
}

// Pushes implements api.Mirror. What a manifest of a mirrored repository needs may be
// read there, so a push must not name what its client did not send: a mesh that allows
// sparse images takes none.
func (m *Mirror) Pushes(repo string) error {
	u := m.upstreamSet().Lookup(repo)
	switch {
	case u == nil:
		return nil
	case u.Folder == everything:
		return oci.ErrDenied.Because("%s is mirrored from %s: push it there, or to a name that the upstream for all names leaves out", repo, u.Host)
	case u.Offline && !m.Catalog.Cluster().AllowSparse:
		return nil
	case u.Offline:
		return oci.ErrDenied.Because("%s is mirrored, and this mesh allows sparse images: push to a name of your own", u.Host)
	}
	return oci.ErrDenied.Because("%s is mirrored: push to a name of your own", u.Host)
}
