package metadata

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// The content of a digest never changes, so a hit is served from the local replica. A miss may only
// mean that the replica lags, so it is reported only after catching up with the leader. Tags and
// lists change, so their reads catch up first.

// Manifest returns a manifest of repo by digest or tag.
func (c *Catalog) Manifest(ctx context.Context, repo string, ref oci.Reference) (Manifest, error) {
	if err := c.tasks.acquire(); err != nil {
		return Manifest{}, err
	}
	defer c.tasks.Release()
	read := func() (Manifest, error) { return c.localManifestByDigest(repo, ref.Digest) }
	if ref.Tag == "" {
		m, proven, err := readConfirmingMiss(ctx, c, read)
		if m.Stale && !proven {
			m, err = c.rereadStaleManifest(ctx, m, read)
		}
		return m, wrapReadError("manifest", err)
	}
	fresh, err := c.catchUpForTagRead(ctx)
	if err != nil {
		return Manifest{}, wrapReadError("tag", err)
	}
	read = func() (Manifest, error) { return c.localManifestByTag(repo, ref.Tag) }
	m, err := readWithFreshness(ctx, c, &fresh, read)
	m.Freshness = fresh
	return m, wrapReadError("tag", err)
}

func (c *Catalog) localManifestByDigest(repo string, d digest.Digest) (Manifest, error) {
	m, ok, err := c.state.Manifest(repo, d)
	if err == nil && !ok {
		err = c.manifestNotFoundError(repo)
	}
	if err == nil {
		m.Stale, err = c.state.IsStaleAfter(repo, d, c.untaggedRetention(repo))
	}
	if m.Stale && c.cfg.MustStay != nil && c.cfg.Untagged != nil {
		m.Stale = !c.cfg.MustStay(repo, d)
	}
	return m, err
}

func (c *Catalog) localManifestByTag(repo, tag string) (Manifest, error) {
	m, ok, err := c.state.Tagged(repo, tag)
	if err == nil && !ok {
		err = c.manifestNotFoundError(repo)
	}
	return m, err
}

// manifestNotFoundError returns ErrManifestUnknown, or ErrNameUnknown if repo does not exist.
func (c *Catalog) manifestNotFoundError(repo string) error {
	switch known, err := c.state.RepoKnown(repo); {
	case err != nil:
		return err
	case known:
		return oci.ErrManifestUnknown
	default:
		return oci.ErrNameUnknown
	}
}

// Blob returns the link from repo to a blob, or ErrBlobUnknown.
func (c *Catalog) Blob(ctx context.Context, repo string, d digest.Digest) (Blob, error) {
	if err := c.tasks.acquire(); err != nil {
		return Blob{}, err
	}
	defer c.tasks.Release()
	b, _, err := readConfirmingMiss(ctx, c, func() (Blob, error) { return c.localBlob(repo, d) })
	return b, wrapReadError("blob", err)
}

func (c *Catalog) localBlob(repo string, d digest.Digest) (Blob, error) {
	b, ok, err := c.state.Blob(repo, d)
	if err == nil && !ok {
		err = oci.ErrBlobUnknown
	}
	return b, err
}

// ManifestHere returns a manifest by digest from the local replica. A miss is reliable only for what
// was committed before an earlier Sync, so one Sync can cover many reads.
func (c *Catalog) ManifestHere(repo string, d digest.Digest) (Manifest, error) {
	if err := c.tasks.acquire(); err != nil {
		return Manifest{}, err
	}
	defer c.tasks.Release()
	m, err := c.localManifestByDigest(repo, d)
	return m, wrapReadError("manifest", err)
}

// TaggedHere returns the digest that a tag names in this replica, or "". Unlike TagHere, it is usually served from memory.
func (c *Catalog) TaggedHere(repo, tag string) (digest.Digest, error) {
	if err := c.tasks.acquire(); err != nil {
		return "", err
	}
	defer c.tasks.Release()

	m, _, err := c.state.Tagged(repo, tag)
	return m.Digest, wrapReadError("tag", err)
}

// BlobHere is like Blob, but reads only the local replica. See ManifestHere.
func (c *Catalog) BlobHere(repo string, d digest.Digest) (Blob, error) {
	if err := c.tasks.acquire(); err != nil {
		return Blob{}, err
	}
	defer c.tasks.Release()
	b, err := c.localBlob(repo, d)
	return b, wrapReadError("blob", err)
}

// Linking lists the repositories that link d, from the local replica. It returns at most n names
// (10,000 at most) in byte order, starting behind after, or at the beginning if that is "". An empty
// result marks the end.
func (c *Catalog) Linking(d digest.Digest, after string, n int) ([]string, error) {
	repos, err := c.state.Linking(d, Page{Last: after, N: n})
	return repos, wrapReadError("repositories of a blob", err)
}

// Tags lists the tags of repo.
func (c *Catalog) Tags(ctx context.Context, repo string, p Page) (List[string], error) {
	return readList(ctx, c, func() ([]string, bool, error) {
		known, err := c.state.RepoKnown(repo)
		if err == nil && !known {
			err = oci.ErrNameUnknown
		}
		if err != nil {
			return nil, false, err
		}
		return c.state.Tags(repo, p)
	})
}

// TagsOn lists the tags that point to a manifest of repo. It fails unless the replica is confirmed
// to be current.
func (c *Catalog) TagsOn(ctx context.Context, repo string, d digest.Digest) ([]string, error) {
	if err := c.Sync(ctx); err != nil {
		return nil, err
	}
	tags, err := c.state.TagsOn(repo, d)
	return tags, wrapReadError("tags of a manifest", err)
}

// Repositories lists the repositories that visible accepts, or all if it is nil. visible must give
// the same answers for every page, because each page starts after the last name of the previous one.
func (c *Catalog) Repositories(ctx context.Context, p Page, visible func(repo string) bool) (List[string], error) {
	return readList(ctx, c, func() ([]string, bool, error) { return c.state.Repositories(ctx, p, visible) })
}

// Referrers lists the manifests of repo that have the given subject, which need not exist. A
// non-empty artifactType filters the list. Page.Last is the digest of the last referrer seen.
func (c *Catalog) Referrers(ctx context.Context, repo string, subject digest.Digest, artifactType string, p Page) (List[v1.Descriptor], error) {
	return readList(ctx, c, func() ([]v1.Descriptor, bool, error) {
		return c.state.Referrers(ctx, repo, subject, artifactType, p)
	})
}

// readList reads one page of a list with the consistency that Config.TagReads requires.
func readList[T any](ctx context.Context, c *Catalog, read func() ([]T, bool, error)) (List[T], error) {
	if err := c.tasks.acquire(); err != nil {
		return List[T]{}, err
	}
	defer c.tasks.Release()
	fresh, err := c.catchUpForTagRead(ctx)
	if err != nil {
		return List[T]{}, wrapReadError("list", err)
	}
	l, err := readWithFreshness(ctx, c, &fresh, func() (l List[T], err error) {
		l.Items, l.More, err = read()
		return l, err
	})
	l.Freshness = fresh
	return l, wrapReadError("list", err)
}

// readWithFreshness calls read, and must follow catchUpForTagRead. In a degraded read or in Local mode the
// replica may be stale, so after a miss it catches up with the leader and reads again. If it did catch up, it
// resets *fresh.
func readWithFreshness[T any](ctx context.Context, c *Catalog, fresh *Freshness, read func() (T, error)) (T, error) {
	if c.cfg.TagReads != Local && !fresh.Degraded {
		return read()
	}
	v, proven, err := readConfirmingMiss(ctx, c, read)
	if proven {
		*fresh = Freshness{}
	}
	return v, err
}

// readConfirmingMiss calls read and returns a hit immediately. After a miss it catches up with the
// leader and reads again; proven reports that it did.
func readConfirmingMiss[T any](ctx context.Context, c *Catalog, read func() (T, error)) (v T, proven bool, err error) {
	v, err = read()
	if !isNotFound(err) {
		return v, false, err
	}
	if err := c.catchUpAcrossElection(ctx); err != nil {
		return v, false, err
	}
	v, err = read()
	return v, true, err
}

// rereadStaleManifest catches up and reads m again, because a manifest that is stale locally may have been
// tagged since. If it cannot catch up, it returns m as not stale.
func (c *Catalog) rereadStaleManifest(ctx context.Context, m Manifest, read func() (Manifest, error)) (Manifest, error) {
	if c.catchUpAcrossElection(ctx) != nil {
		m.Stale = false
		return m, nil
	}
	return read()
}

func isNotFound(err error) bool {
	return errors.Is(err, oci.ErrBlobUnknown) || oci.IsManifestUnknown(err)
}

// catchUpForTagRead brings the replica up to date as far as Config.TagReads requires, and returns
// how far the read may lag.
func (c *Catalog) catchUpForTagRead(ctx context.Context) (Freshness, error) {
	if c.cfg.TagReads == Local || c.isCurrentAsSoleVoter() {
		return Freshness{}, nil
	}
	ctx, cancel := c.tasks.WithShutdown(ctx)
	defer cancel()
	if report := c.cfg.OnSlowTagRead; report != nil {
		leader := c.leaderWatchers.LastLeader()
		defer time.AfterFunc(slowTagReadDelay, func() { report(leader) }).Stop()
	}
	err := c.catchUpOrFailFast(ctx, c.tagReadTimeout())
	switch {
	case err == nil:
		return Freshness{}, nil
	case c.cfg.TagReads == Strict, ctx.Err() != nil:
		return Freshness{}, err
	case c.wait != nil && !c.isLeaderUnreachable(): // newer metadata is probably about to replace this
		return Freshness{}, err
	}
	fresh := Freshness{Degraded: true}
	c.readState.Lock()
	defer c.readState.Unlock()
	if !c.readState.lastConfirmed.IsZero() {
		fresh.Age = time.Since(c.readState.lastConfirmed)
	}
	return fresh, nil
}

// wrapReadError annotates err with what was being read. An error that is not an oci.Error is a fault of
// this replica, and becomes ErrUnavailable because another node may succeed.
func wrapReadError(what string, err error) error {
	if err == nil {
		return nil
	}
	if _, ok := errors.AsType[*oci.Error](err); !ok {
		err = oci.ErrUnavailable.Wrap(err)
	}
	return fmt.Errorf("read %s: %w", what, err)
}

// Homes reports the images that contain each of ds, from the local replica. For each repository with
// such images, it calls visit with the digest's index, the repository and an empty tag. While visit
// returns Further, it continues with the tags of these images, possibly with duplicates. If that
// takes more than 1000 manifests, the last tag is AnyTag. visit must not call the Catalog.
func (c *Catalog) Homes(ds []digest.Digest, visit func(i int, repo, tag string) Look) error {
	return wrapReadError("images of a blob", c.state.Homes(ds, visit))
}

// HomesWithDigests is like Homes, but also reports the digest of each image as if it were one of its tags.
func (c *Catalog) HomesWithDigests(ds []digest.Digest, visit func(i int, repo, reference string) Look) error {
	return wrapReadError("images of a blob", c.state.HomesWithDigests(ds, visit))
}

// Parts calls fn with the blobs that some member must hold for the image d in repo, from the local
// replica. Blobs come in batches and may repeat. A deleted manifest has none. whole is false if the
// image has more than 10,000 manifests, and not all were visited.
func (c *Catalog) Parts(repo string, d digest.Digest, fn func(blobs []digest.Digest) error) (whole bool, err error) {
	var fnErr error // returned unwrapped, because it is the caller's own error
	whole, err = c.state.EachPart(repo, d, func(blobs []digest.Digest) error {
		fnErr = fn(blobs)
		return fnErr
	})
	if fnErr != nil {
		return false, fnErr
	}
	return whole, wrapReadError("parts of an image", err)
}

// Attachments returns the referrers of the manifest d, and the manifests under its attachment tags,
// from the local replica. The list may have duplicates, and ends beyond 10,000 manifests.
func (c *Catalog) Attachments(repo string, d digest.Digest) ([]digest.Digest, error) {
	attached, err := c.state.Attachments(repo, d)
	return attached, wrapReadError("attachments of a manifest", err)
}

// Images calls fn with every manifest, and its tags, in the repositories that visible accepts, until
// fn returns false. It reads the local replica, in order of repository and digest.
func (c *Catalog) Images(ctx context.Context, visible func(repo string) bool, fn func(repo string, d digest.Digest, tags []string) bool) error {
	return wrapReadError("images", c.state.Images(ctx, visible, fn))
}

// Wanted lists the blobs that some member must hold, from the local replica: linked blobs, and
// manifest bodies stored as blobs. It returns
// at most n blobs (10,000 at most) in key order, sha256 first, starting behind after, or at the
// beginning if that is "". An empty result marks the end.
func (c *Catalog) Wanted(after digest.Digest, n int) ([]Want, error) {
	all, err := c.state.Wanted(after, n)
	return all, wrapReadError("wanted blobs", err)
}

// Referenced reports for each digest whether a link or manifest in any repository references it,
// according to the local replica.
func (c *Catalog) Referenced(ds []digest.Digest) ([]bool, error) {
	all, err := c.state.Referenced(ds)
	return all, wrapReadError("references", err)
}

// Sync waits until this replica has everything that was committed before the call. It returns
// ErrUnavailable if the leader cannot confirm that.
func (c *Catalog) Sync(ctx context.Context) error {
	ctx, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return err
	}
	defer leave()
	return wrapReadError("what is committed", c.catchUpAcrossElection(ctx))
}
