package metadata

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// The leader finds expired links and manifests in its own replica, and proposes their deletion. Ages
// are measured in log time (clocks.go), so it does this only while most voters agree with its clock.

const (
	expireBatchSize = 500    // links or manifests per log entry
	expireScanLimit = 10_000 // keys scanned per batch, so that no iterator stays open for long
)

// Expired counts the links and manifests that an expiry pass deleted.
type Expired struct {
	Links     int
	Manifests int
}

// Expire runs one expiry pass. It deletes links that have been unused for Timing.LinkAge and that no
// manifest of their repository references. If retention is set, it also deletes untagged manifests
// that nothing retains. It forgets the deletions that are older than Config.KeepDeleted. A pass is bounded,
// and the next one resumes where it ended.
//
// Expire does nothing unless this node is the leader, every member is upgraded, and no other
// pass is running. It returns ErrUnavailable unless a majority of the voters agree with this node's
// clock.
func (c *Catalog) Expire(ctx context.Context) (expired Expired, err error) {
	ctx, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return expired, err
	}
	defer leave()
	if c.raft.State() != raft.Leader || c.CheckUpgraded() != nil || !c.expiry.TryLock() {
		return expired, nil
	}
	defer c.expiry.Unlock()
	p, err := c.prepareExpiryPass(ctx)
	if err != nil {
		return expired, fmt.Errorf("expire names: %w", err)
	}
	forgetErr := c.forgetOldDeletions(ctx, p.now) // first, because a deleted tag can keep its earlier images
	for left := c.limits.expireKeysPerPass; left > 0 && c.raft.State() == raft.Leader; {
		f, err := c.state.FindIdle(c.expiry.next, p.ages, expireBatchSize, min(left, expireScanLimit))
		if err == nil {
			err = c.proposeExpiry(ctx, f.Found, p, &expired)
		}
		if err != nil {
			return expired, fmt.Errorf("expire names: %w", err)
		}
		c.expiry.next = f.Next
		if f.Next == nil {
			break
		}
		left -= f.Keys
	}
	return expired, forgetErr
}

// prepareExpiryPass checks the clock, backfills references, and returns a pass that may delete.
func (c *Catalog) prepareExpiryPass(ctx context.Context) (p expiryPass, err error) {
	if err := c.verifyClock(ctx); err != nil {
		return p, err
	}
	if err := c.backfillReferences(ctx); err != nil {
		return p, err
	}
	now, err := c.expiryBaseTime(ctx)
	if err != nil {
		return p, err
	}
	mark, err := c.MarkSettings(ctx)
	if err != nil {
		return p, err
	}
	return c.newExpiryPass(ctx, now, toWireMark(mark))
}

// proposeExpiry proposes deleting the candidates, and adds the deletions to expired. Links and
// manifests go into separate entries, because an entry returns only one count.
func (c *Catalog) proposeExpiry(ctx context.Context, found []Candidate, p expiryPass, expired *Expired) error {
	op := &wire.Expire{LinksBefore: p.ages.Links}
	for _, f := range found {
		if f.Kind == CandidateLink {
			op.Links = append(op.Links, &wire.Name{Repo: f.Repo, Digest: f.Digest.String()})
		}
	}
	if len(op.Links) > 0 {
		out, err := c.write(ctx, &wire.Command{Op: &wire.Command_Expire{Expire: op}})
		if err != nil {
			return err
		}
		expired.Links += int(out.Size)
	}
	manifests, err := c.proposeManifestExpiry(ctx, p, found)
	expired.Manifests += manifests
	return err
}

// DropUnneeded deletes all links that no manifest of their repository references, regardless of age.
// That includes the links of deleted images, but also those of running pushes, which then fail and
// must be repeated. No deletion of an image can be undone afterwards. It works on any node.
func (c *Catalog) DropUnneeded(ctx context.Context) (links int, err error) {
	ctx, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return 0, err
	}
	defer leave()
	if c.Cluster().AllowSparse {
		return 0, oci.ErrUnsupported.Because("this mesh accepts manifests without their blobs, so a running push could lose layers unnoticed; deleted images are freed automatically after two days")
	}
	at, err := c.SyncTime(ctx)
	if err != nil {
		return 0, err
	}
	if complete, err := c.state.IsComplete(); err != nil || !complete {
		return 0, cmp.Or(wrapReadError("links that no manifest needs", err),
			error(oci.ErrUnavailable.Because("what manifests need is not known completely yet after an upgrade or a restore; try again later")))
	}
	if err := c.forgetDeletions(ctx, at.UnixNano()+1, 0); err != nil {
		return 0, err
	}
	a := state.Ages{Links: at.UnixNano() + 1}
	expired := Expired{}
	var writeErr error
	err = c.forEachExpiredBatch(ctx, a, func(page []Candidate) error {
		writeErr = c.proposeExpiry(ctx, page, expiryPass{ages: a}, &expired)
		return writeErr
	})
	if writeErr != nil {
		return expired.Links, wrapWrite("drop links that no manifest needs", writeErr)
	}
	return expired.Links, wrapReadError("links that no manifest needs", err)
}

// Fence invalidates all uploads that were stored before the call and are not linked yet; they must
// be stored again. When it returns, this replica has every link that was committed in time.
func (c *Catalog) Fence(ctx context.Context) error {
	at, err := c.SyncTime(ctx)
	if err != nil {
		return err
	}
	if _, err := c.write(ctx, &wire.Command{Op: &wire.Command_Expire{Expire: &wire.Expire{Fence: c.commitDeadline(at)}}}); err != nil {
		return wrapWrite("refuse late names", err)
	}
	return c.Sync(ctx)
}

// Leftover summarizes the unreferenced links that are too recent to expire.
type Leftover struct {
	Bytes int64     // size of their blobs, which other repositories may still use
	Until time.Time // when the last of these links may expire
}

// PreviewExpiry lists up to n links and manifests that Expire would delete at the time now, sorted by
// repository, and summarizes the links that will expire within Timing.LinkAge unless they are used again.
// It reads the local replica, changes nothing and works on any node.
func (c *Catalog) PreviewExpiry(ctx context.Context, now time.Time, n int) (due []Candidate, later Leftover, err error) {
	ctx, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return nil, later, err
	}
	defer leave()
	p, err := c.newExpiryPass(ctx, now, nil)
	if err != nil {
		return nil, later, wrapReadError("names that would expire", err)
	}
	a := p.ages
	if a.Links != 0 {
		a.Links = now.UnixNano()
	}
	var counted digest.Digest // the links of one blob are found in a row
	err = c.forEachExpiredBatch(ctx, a, func(page []Candidate) error {
		for _, found := range page {
			if found.Kind == CandidateManifest && c.cutoffIfExpired(p, found) == 0 {
				continue
			}
			expiresAt := found.Since.Add(c.cfg.Timing.LinkAge)
			if found.Kind != CandidateLink || !expiresAt.After(now) {
				if len(due) < n {
					due = append(due, found)
				}
				continue
			}
			if found.Digest != counted {
				later.Bytes += found.Size
				counted = found.Digest
			}
			if expiresAt.After(later.Until) {
				later.Until = expiresAt
			}
		}
		return nil
	})
	if err != nil {
		return nil, Leftover{}, wrapReadError("names that would expire", err)
	}
	slices.SortStableFunc(due, func(a, b Candidate) int { return cmp.Or(cmp.Compare(a.Repo, b.Repo), cmp.Compare(a.Kind, b.Kind)) })
	return due, later, nil
}

// forEachExpiredBatch calls fn with all links and manifests that have expired by the cutoffs in a, at
// most expireBatchSize at a time.
func (c *Catalog) forEachExpiredBatch(ctx context.Context, a state.Ages, fn func([]Candidate) error) error {
	progress.Begin(ctx, "searching the metadata for unused names")
	for from := []byte(nil); ; {
		f, err := c.state.FindIdle(from, a, expireBatchSize, expireScanLimit)
		if err = cmp.Or(err, ctx.Err()); err == nil {
			err = fn(f.Found)
		}
		from = f.Next
		if from == nil || err != nil {
			return err
		}
		progress.SetDigest(ctx, f.Position())
	}
}

// SetPolicy sets the retention of untagged manifests. It must be 0 or at least Timing.LinkAge,
// because a push may take that long to reference a manifest that it uploaded.
func (c *Catalog) SetPolicy(ctx context.Context, p Policy) error {
	if err := c.checkRetention(p.UntaggedAfter); err != nil {
		return fmt.Errorf("set policy: %w", err)
	}
	op := &wire.Policy{UntaggedAfter: int64(p.UntaggedAfter)}
	_, err := c.write(ctx, &wire.Command{Op: &wire.Command_Policy{Policy: op}})
	return wrapWrite("set policy", err)
}
