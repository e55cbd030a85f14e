package metadata

import (
	"context"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// LinkKind says whether the mesh may remove a link on its own; see state.LinkKind.
type LinkKind = state.LinkKind

// The kinds of links.
const (
	LinkUnclassified = state.LinkUnclassified
	LinkProvisional  = state.LinkProvisional
	LinkPermanent    = state.LinkPermanent
)

// LinkKind returns the kind of a link in the local replica, or LinkUnclassified if there is no link.
func (c *Catalog) LinkKind(repo string, d digest.Digest) (LinkKind, error) {
	kind, err := c.state.LinkKind(repo, d)
	return kind, wrapReadError("link", err)
}

// HasLinkOfKind reports whether repo has a link of this kind in the local replica.
func (c *Catalog) HasLinkOfKind(repo string, kind LinkKind) (bool, error) {
	found, err := c.state.HasLinkOfKind(repo, kind)
	return found, wrapReadError("links", err)
}

// ManifestsOf returns the manifests of repo in the local replica, each with its tags.
func (c *Catalog) ManifestsOf(ctx context.Context, repo string) (map[digest.Digest][]string, error) {
	manifests, err := c.state.ManifestsOf(ctx, repo)
	return manifests, wrapReadError("manifests", err)
}

// LinkProvisionally is like LinkBlob, but a new link is provisional, and an existing one keeps its kind.
func (c *Catalog) LinkProvisionally(ctx context.Context, repo string, d digest.Digest, size int64, placed time.Time) error {
	op := &wire.Link{Repo: repo, Digest: d.String(), Size: size, NamedBy: c.commitDeadline(placed), Provisional: true}
	_, err := c.write(ctx, &wire.Command{Op: &wire.Command_Link{Link: op}})
	return wrapWrite("link blob", err)
}

// MakeLinkPermanent makes an existing link permanent. It returns ErrBlobUnknown if there is no link,
// or the blob is lost.
func (c *Catalog) MakeLinkPermanent(ctx context.Context, repo string, d digest.Digest) error {
	_, err := c.MountBlob(ctx, repo, d, repo)
	return err
}

// ReleaseLink removes a link unless it is permanent. The check is part of the write, so it cannot
// miss a push or a sync. It returns ErrBlobUnknown if there is no link.
func (c *Catalog) ReleaseLink(ctx context.Context, repo string, d digest.Digest) error {
	op := &wire.Unlink{Repo: repo, Digest: d.String(), UnlessPermanent: true}
	_, err := c.write(ctx, &wire.Command{Op: &wire.Command_Unlink{Unlink: op}})
	return wrapWrite("release link", err)
}
