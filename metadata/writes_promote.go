package metadata

import (
	"context"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// These limits apply to the manifests of one Promotion: their number, and their total size.
const (
	MaxPromotedManifests = state.MaxPromotedManifests
	MaxPromotedBytes     = state.MaxPromotedBytes
)

// Promotion copies stored manifests from one repository to another.
type Promotion struct {
	From, To  string
	Manifests []PromotedManifest // their tags enter the history in this order
	Blobs     []digest.Digest    // must be linked in From or in To
}

// PromotedManifest is a manifest of the source, and the tags that it gets in the target.
type PromotedManifest struct {
	Digest digest.Digest
	Tags   []PromotedTag
}

// PromotedTag is a tag that a Promotion sets.
type PromotedTag struct {
	Name        string
	IsImmutable bool // the tag must not name another manifest now
	// Replaces, unless nil, is the only other manifest that the tag may name now; "" allows none.
	Replaces *digest.Digest
}

// Promote stores the manifests in p.To, links their blobs there and sets the tags, in one transaction.
// It changes nothing and returns ErrManifestUnknown or ErrManifestBlobUnknown if a part is missing,
// ErrDenied if an immutable tag would move, and ErrConflict if a tag names an unexpected manifest.
func (c *Catalog) Promote(ctx context.Context, p Promotion) error {
	op := &wire.Promote{From: p.From, To: p.To}
	for _, m := range p.Manifests {
		promoted := &wire.PromotedManifest{Digest: m.Digest.String()}
		for _, tag := range m.Tags {
			promoted.Tags = append(promoted.Tags, &wire.PromotedTag{Name: tag.Name, Immutable: tag.IsImmutable, Replaces: (*string)(tag.Replaces)})
		}
		op.Manifests = append(op.Manifests, promoted)
	}
	op.Blobs = digestStrings(p.Blobs)
	_, err := c.write(ctx, &wire.Command{Actor: actorFromContext(ctx), Op: &wire.Command_Promote{Promote: op}})
	return wrapWrite("promote", err)
}
