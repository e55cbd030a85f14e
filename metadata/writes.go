package metadata

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

const (
	maxInlineSize          = 256 << 10 // largest manifest body stored in a log entry, in bytes
	maxInlineSizeMultiZone = 32 << 10  // lower limit for a mesh whose log crosses links between zones
	propagationTimeout     = 5 * time.Second
)

// InlineLimit returns the size in bytes up to which a manifest body is stored in its log entry. A
// larger body must be stored as a blob first.
func (c *Catalog) InlineLimit() int {
	zones := make(map[string]bool)
	for _, m := range c.state.Members() {
		zones[m.Zone] = true
	}
	if len(zones) > 1 {
		return maxInlineSizeMultiZone
	}
	return maxInlineSize
}

// PutManifest atomically stores a manifest and points its tags at it. It returns
// ErrManifestBlobUnknown if the repository lacks a required blob, ErrDenied if an immutable tag
// would move, and ErrOverdue if the body was stored as a blob too long ago.
func (c *Catalog) PutManifest(ctx context.Context, p Put) error {
	if len(p.Body) > maxInlineSize { // not InlineLimit, which may have dropped since the caller read it
		return fmt.Errorf("put manifest: %w", oci.ErrManifestTooLarge.Because("the manifest does not fit into a log entry"))
	}
	if size := annotationBytes(p.Manifest); p.Manifest.Subject != nil && size > maxInlineSize {
		return fmt.Errorf("put manifest: %w", oci.ErrManifestTooLarge.Because("the annotations of a manifest with a subject may take %d bytes, not %d", maxInlineSize, size))
	}
	cmd := newManifestCommand(p)
	if p.Body == nil {
		cmd.GetManifest().NamedBy = c.commitDeadline(p.Placed)
	}
	if len(p.Tags) > 0 {
		cmd.Actor = actorFromContext(ctx)
	}
	_, err := c.write(ctx, cmd)
	return wrapWrite("put manifest", err)
}

// commitDeadline returns the log time by which a blob stored after placed must be linked. An
// unlinked blob is kept until it is LinkAge old, both by its node's clock and by log time. The
// deadline is half of that, which leaves a margin for a clock that lagged log time when the blob
// arrived.
func (c *Catalog) commitDeadline(placed time.Time) int64 {
	return max(1, placed.Add(c.cfg.Timing.LinkAge/2).UnixNano()) // 0 would mean no deadline
}

// StoreAndCommit calls store, which makes content durable, and then commit, which names it in the log.
// logTime is Catalog.LogTime.
//
// Content without a name is garbage-collected after a day, and a push can stall for that long, or all
// clocks can jump. So commit gets the log's time from before the content was stored, and fails with
// ErrOverdue if that is half a day ago. StoreAndCommit then calls renew, which is cheap if the content
// still exists, and commits again. The same retry lets the first write succeed after a long period
// without any.
func StoreAndCommit(logTime func() time.Time, store, renew func() error, commit func(placed time.Time) error) error {
	const maxAttempts = 3
	for attempt := 1; ; attempt, store = attempt+1, renew {
		placed := logTime()
		if err := store(); err != nil {
			return err
		}
		if err := commit(placed); attempt == maxAttempts || !errors.Is(err, oci.ErrOverdue) {
			return err
		}
	}
}

func annotationBytes(m oci.Manifest) (n int) {
	for k, v := range m.Annotations {
		n += len(k) + len(v)
	}
	return n
}

// newManifestCommand builds the command for p. It includes annotations only if the manifest has a
// subject, because only the referrers list needs them.
func newManifestCommand(p Put) *wire.Command {
	m := &wire.Manifest{
		Repo:         p.Repo,
		Tags:         p.Tags,
		Digest:       p.Manifest.Digest.String(),
		MediaType:    p.Manifest.MediaType,
		Size:         p.Manifest.Size,
		Body:         p.Body,
		Blobs:        state.Digests(p.Manifest.Blobs),
		Children:     state.Digests(slices.Concat(p.Manifest.Children, p.Manifest.Optional)),
		ArtifactType: p.Manifest.ArtifactType,

		ImmutableTags: p.ImmutableTags,
		MovesFrom:     p.MovesFrom.String(),
		TagsSet:       toLogTime(p.TagsSet),
		Keep:          digestStrings(p.Keep),
	}
	if p.Manifest.Subject != nil {
		m.Subject = p.Manifest.Subject.Digest.String()
		m.Annotations = p.Manifest.Annotations
	}
	return &wire.Command{Op: &wire.Command_Manifest{Manifest: m}}
}

// LinkBlob links a blob into repo. placed is the LogTime from before the blob was stored or offered
// again. ErrOverdue means that this was too long ago; see commitDeadline.
func (c *Catalog) LinkBlob(ctx context.Context, repo string, d digest.Digest, size int64, placed time.Time) error {
	op := &wire.Link{Repo: repo, Digest: d.String(), Size: size, NamedBy: c.commitDeadline(placed)}
	_, err := c.write(ctx, &wire.Command{Op: &wire.Command_Link{Link: op}})
	return wrapWrite("link blob", err)
}

// MountBlob links a blob from the repository from, or from any repository if that is "", into repo.
// It returns the blob's size, or ErrBlobUnknown.
func (c *Catalog) MountBlob(ctx context.Context, repo string, d digest.Digest, from string) (int64, error) {
	op := &wire.Link{Repo: repo, Digest: d.String(), Mount: true, From: from}
	out, err := c.write(ctx, &wire.Command{Op: &wire.Command_Link{Link: op}})
	return out.Size, wrapWrite("mount blob", err)
}

// UnlinkBlob removes a blob from repo; other repositories keep it. everywhere reports that every
// live node has applied the change. Until a node has, it may still serve the blob, because reads by
// digest do not consult the leader.
func (c *Catalog) UnlinkBlob(ctx context.Context, repo string, d digest.Digest) (everywhere bool, err error) {
	op := &wire.Unlink{Repo: repo, Digest: d.String()}
	return c.writeAndAwaitMembers(ctx, "unlink blob", &wire.Command{Op: &wire.Command_Unlink{Unlink: op}})
}

// DeleteBlob is UnlinkBlob for a client: the history records it, and Undelete reverses it.
func (c *Catalog) DeleteBlob(ctx context.Context, repo string, d digest.Digest) (everywhere bool, err error) {
	op := &wire.Unlink{Repo: repo, Digest: d.String(), Undoable: true}
	return c.writeAndAwaitMembers(ctx, "delete blob", &wire.Command{Actor: actorFromContext(ctx), Op: &wire.Command_Unlink{Unlink: op}})
}

// DeleteTag deletes a tag. For everywhere, see UnlinkBlob.
func (c *Catalog) DeleteTag(ctx context.Context, repo, tag string) (everywhere bool, err error) {
	op := &wire.Untag{Repo: repo, Tag: tag}
	return c.writeAndAwaitMembers(ctx, "delete tag", &wire.Command{Actor: actorFromContext(ctx), Op: &wire.Command_Untag{Untag: op}})
}

// DeleteManifest deletes a manifest and all its tags. For everywhere, see UnlinkBlob.
func (c *Catalog) DeleteManifest(ctx context.Context, repo string, d digest.Digest) (everywhere bool, err error) {
	op := &wire.Unmanifest{Repo: repo, Digest: d.String(), Final: isFinal(ctx)}
	return c.writeAndAwaitMembers(ctx, "delete manifest", &wire.Command{Actor: actorFromContext(ctx), Op: &wire.Command_Unmanifest{Unmanifest: op}})
}

// DeleteTagged is like DeleteManifest, but returns ErrConflict unless the manifest still has exactly
// these tags, as listed by TagsOn.
func (c *Catalog) DeleteTagged(ctx context.Context, repo string, d digest.Digest, tags []string) (everywhere bool, err error) {
	op := &wire.Unmanifest{Repo: repo, Digest: d.String(), Tags: state.SumTags(tags), Final: isFinal(ctx)}
	return c.writeAndAwaitMembers(ctx, "delete manifest", &wire.Command{Actor: actorFromContext(ctx), Op: &wire.Command_Unmanifest{Unmanifest: op}})
}

// commit is write for a caller that needs no result. what names the operation in an error.
func (c *Catalog) commit(ctx context.Context, what string, cmd *wire.Command) error {
	_, err := c.write(ctx, cmd)
	return wrapWrite(what, err)
}

// writeAndAwaitMembers commits cmd and waits for all live members to apply it. It is for deletions
// and settings, which must be in effect on every node when the client gets its response.
func (c *Catalog) writeAndAwaitMembers(ctx context.Context, what string, cmd *wire.Command) (everywhere bool, err error) {
	ctx = context.WithValue(ctx, jobKey{}, nil) // requestAnnouncement must not delay this commit
	out, err := c.write(ctx, cmd)
	if err != nil {
		return false, wrapWrite(what, err)
	}
	return c.awaitAppliedByLiveMembers(ctx, out.Index), nil
}

// awaitAppliedByLiveMembers reports whether all other live members apply the entry at index within
// propagationTimeout.
func (c *Catalog) awaitAppliedByLiveMembers(ctx context.Context, index uint64) bool {
	return c.awaitApplied(ctx, c.listOtherLiveMembers(), index)
}

func (c *Catalog) listOtherLiveMembers() []Member {
	alive := c.cfg.Alive()
	return slices.DeleteFunc(slices.Clone(c.state.Members()), func(m Member) bool {
		return m.ID == c.cfg.ID || !slices.Contains(alive, m.ID)
	})
}

// awaitApplied reports whether the members apply the entry at index within propagationTimeout.
func (c *Catalog) awaitApplied(ctx context.Context, members []Member, index uint64) bool {
	ctx, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return false
	}
	defer leave()

	answers, _ := peer.Gather(ctx, members, nil, propagationTimeout, func(ctx context.Context, m Member) (bool, error) {
		return c.HasApplied(ctx, m.ID, index), nil
	})
	return !slices.ContainsFunc(answers, func(a peer.Answer[Member, bool]) bool { return !a.Value })
}

// Join adds a member or updates its announced details, such as its address. Any member may call it
// for a new node, and each calls it for itself. It returns ErrDenied if the name is taken, the key
// differs from the stored one, or the node was removed.
func (c *Catalog) Join(ctx context.Context, m Member) error {
	for _, known := range c.state.Agreed().Members {
		if sameAnnouncement(known, m) {
			return nil
		}
	}
	_, err := c.write(ctx, newMemberCommand(m, nil))
	return wrapWrite("join", err)
}

// sameAnnouncement reports whether a and b agree in all fields that a member announces itself.
func sameAnnouncement(a, b Member) bool {
	return a.ID == b.ID && a.Name == b.Name && a.Key.Equal(b.Key) && a.Zone == b.Zone &&
		a.Weight == b.Weight && a.Level == b.Level && a.Address == b.Address
}

// newMemberCommand returns the command that adds or updates m. founding is nil except in the first
// command of a mesh.
func newMemberCommand(m Member, founding *Cluster) *wire.Command {
	op := &wire.Member{
		Id: m.ID, Name: m.Name, Key: m.Key, Zone: m.Zone, Weight: m.Weight, Level: m.Level, Address: m.Address,
	}
	if founding != nil {
		op.Cluster = &wire.Cluster{
			Id: founding.ID, Epoch: uint64(founding.Epoch), Replicas: int64(founding.Replicas), AllowSparse: founding.AllowSparse,
		}
	}
	return &wire.Command{Op: &wire.Command_Member{Member: op}}
}

func wrapWrite(what string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", what, err)
}

// RecordLost marks d as held by no member, so that clients see it as unknown and the next push
// restores it. since is the log time at which the search for d began. RecordLost returns ErrDenied
// if d was pushed or mounted at or after that time, and ErrBlobUnknown if nothing needs d.
func (c *Catalog) RecordLost(ctx context.Context, d digest.Digest, since time.Time) error {
	op := &wire.Lost{Digest: d.String(), Since: since.UnixNano()}
	_, err := c.write(ctx, &wire.Command{Op: &wire.Command_Lost{Lost: op}})
	return wrapWrite("record lost blob", err)
}

// RecordFound clears the mark set by RecordLost, if any.
func (c *Catalog) RecordFound(ctx context.Context, d digest.Digest) error {
	op := &wire.Lost{Digest: d.String(), Found: true}
	_, err := c.write(ctx, &wire.Command{Op: &wire.Command_Lost{Lost: op}})
	return wrapWrite("record found blob", err)
}
