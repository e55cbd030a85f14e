package metadata

import (
	"context"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// MaxTagsAtOnce is the most tags that SetTags takes.
const MaxTagsAtOnce = state.MaxTagsAtOnce

// TagTarget is a tag, and the stored manifest of its repository that it is to name.
type TagTarget struct {
	Repo, Tag   string
	Digest      digest.Digest
	IsImmutable bool // the tag must not name another manifest now
	// Set, unless zero, only gives the tag this earlier time, and only if it names the manifest already.
	Set time.Time
	// MovesFrom, unless empty, is the manifest that the tag must name now, or SetTags returns ErrConflict.
	MovesFrom digest.Digest
	Recalled  digest.Digest // see TagMove
	// Stack, unless empty, is from state.VisitBackupTagStacks. The tag is then not set, and only learns which images it named
	// before it was created here.
	Stack string
}

// SetTags sets distinct tags, of any repositories, in one transaction. It changes nothing and returns
// ErrManifestUnknown if a manifest is not stored, ErrDenied if an immutable tag would move.
func (c *Catalog) SetTags(ctx context.Context, targets []TagTarget) error {
	if len(targets) == 0 || len(targets) > MaxTagsAtOnce {
		return oci.ErrTooManyTags.Because("1 to %d tags can be set at once, not %d", MaxTagsAtOnce, len(targets))
	}
	op := &wire.Tags{}
	for _, t := range targets {
		op.Targets = append(op.Targets, &wire.TagTarget{
			Repo: t.Repo, Tag: t.Tag, Digest: t.Digest.String(), Immutable: t.IsImmutable, Set: toLogTime(t.Set),
			MovesFrom: t.MovesFrom.String(), Recalled: t.Recalled.String(), Stack: []byte(t.Stack),
		})
	}
	return c.commit(ctx, "set tags", &wire.Command{Actor: actorFromContext(ctx), Op: &wire.Command_Tags{Tags: op}})
}
