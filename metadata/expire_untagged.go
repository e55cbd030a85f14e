package metadata

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// RetentionActor is the account that the history names for tags that the mesh removes by itself.
const RetentionActor = "retention"

// UntaggedRules replace Cluster.UntaggedAfter. Their methods may call
// the Catalog.
type UntaggedRules interface {
	// KeepUntagged returns how long repo keeps untagged manifests; 0 means forever. Every read by
	// digest calls it.
	KeepUntagged(repo string) time.Duration
	// PrepareExpiry returns the rules for one pass.
	PrepareExpiry(ctx context.Context) (ExpiryRules, error)
}

// ExpiryRules decide, during one pass, which untagged manifests expire and which tags go with them.
type ExpiryRules struct {
	// Shortest is the shortest retention of any repository, or 0 if all keep their manifests forever.
	// The other fields are then not used.
	Shortest time.Duration
	// IsHeld reports whether a manifest stays although it has expired.
	IsHeld func(Candidate) bool
	// IsTagProtected reports whether an attachment tag stays although its image expires.
	IsTagProtected func(repo, tag string) bool
}

// untaggedRetention returns how long repo keeps untagged manifests; 0 means forever.
func (c *Catalog) untaggedRetention(repo string) time.Duration {
	if c.cfg.Untagged != nil {
		return c.cfg.Untagged.KeepUntagged(repo)
	}
	return c.Cluster().UntaggedAfter
}

// expiryPass holds what is fixed during one search for expired links and manifests.
type expiryPass struct {
	ages  state.Ages // Untagged is the latest cutoff of any repository
	now   time.Time
	rules ExpiryRules        // has no functions without UntaggedRules
	mark  *wire.SettingsMark // of the settings behind rules; nil without UntaggedRules
}

// newExpiryPass returns a pass with the cutoffs that apply at now. Links get no cutoff until
// backfillReferences has finished, because unrecorded references may need them. mark is nil for a
// pass that deletes nothing.
func (c *Catalog) newExpiryPass(ctx context.Context, now time.Time, mark *wire.SettingsMark) (p expiryPass, err error) {
	p = expiryPass{now: now, rules: ExpiryRules{Shortest: c.Cluster().UntaggedAfter}}
	if c.cfg.Untagged != nil {
		p.mark = mark
		if p.rules, err = c.cfg.Untagged.PrepareExpiry(ctx); err != nil {
			return p, err
		}
	}
	p.ages.Untagged = c.untaggedCutoff(now, p.rules.Shortest)
	complete, err := c.state.IsComplete()
	if complete {
		p.ages.Links = now.Add(-c.cfg.Timing.LinkAge).UnixNano()
	}
	return p, err
}

// untaggedCutoff returns the log time before which a manifest must have lost its tags in order to expire. It
// returns 0 if keep is 0, which means forever. The cutoff includes a grace period of half of LinkAge (see
// Manifest.Stale).
func (c *Catalog) untaggedCutoff(now time.Time, keep time.Duration) int64 {
	if keep <= 0 {
		return 0
	}
	return now.Add(-keep - c.cfg.Timing.LinkAge/2).UnixNano()
}

// cutoffIfExpired returns the untagged cutoff of m's repository if the manifest m has expired. It returns 0
// if m is too recent or a rule holds it.
func (c *Catalog) cutoffIfExpired(p expiryPass, m Candidate) int64 {
	cutoff := c.untaggedCutoff(p.now, c.untaggedRetention(m.Repo))
	if m.Since.UnixNano() >= cutoff || (p.rules.IsHeld != nil && p.rules.IsHeld(m)) {
		return 0
	}
	return cutoff
}

// proposeManifestExpiry proposes deleting the expired manifests among found, with one log entry for each
// cutoff, and returns the number of deletions. An entry deletes nothing if the settings have changed since
// the pass began.
func (c *Catalog) proposeManifestExpiry(ctx context.Context, p expiryPass, found []Candidate) (deleted int, err error) {
	byCutoff := map[int64][]*wire.Name{}
	for _, m := range found {
		if m.Kind != CandidateManifest {
			continue
		}
		if cutoff := c.cutoffIfExpired(p, m); cutoff != 0 {
			tags, err := c.listExpiringTags(p, m)
			if err != nil {
				return 0, err
			}
			byCutoff[cutoff] = append(byCutoff[cutoff], &wire.Name{Repo: m.Repo, Digest: m.Digest.String(), AttachmentTags: tags})
		}
	}
	for _, cutoff := range slices.Sorted(maps.Keys(byCutoff)) {
		op := &wire.Expire{UntaggedBefore: cutoff, Manifests: byCutoff[cutoff], Settings: p.mark}
		out, err := c.write(ctx, &wire.Command{Actor: RetentionActor, Op: &wire.Command_Expire{Expire: op}})
		if err != nil && !errors.Is(err, oci.ErrConflict) {
			return deleted, err
		}
		deleted += int(out.Size)
	}
	return deleted, nil
}

// listExpiringTags returns the attachment tags, such as signature tags, to delete together with the expired
// manifest m. Protected tags are left out.
func (c *Catalog) listExpiringTags(p expiryPass, m Candidate) (tags []string, err error) {
	if p.mark == nil {
		return nil, nil
	}
	for _, tag := range oci.AttachmentTags(m.Digest) {
		stored, err := c.state.TagNamed(m.Repo, tag)
		if err != nil {
			return nil, err
		}
		if stored.Digest != "" && !p.rules.IsTagProtected(m.Repo, tag) {
			tags = append(tags, tag)
		}
	}
	return tags, nil
}

// ConfirmedTime returns the time against which ages are measured before something is deleted for its
// age. It lags the clock by a minute at most, unless log time has lately stood still. It returns
// ErrUnavailable unless a majority of the voters agree with this node's clock.
func (c *Catalog) ConfirmedTime(ctx context.Context) (time.Time, error) {
	ctx, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return time.Time{}, err
	}
	defer leave()
	if err := c.verifyClock(ctx); err != nil {
		return time.Time{}, err
	}
	if c.cfg.Now().Sub(c.LogTime()) > min(maxClockSkew, c.cfg.Timing.maxLogTimeLag()) {
		if err := c.advanceLogTime(ctx); err != nil {
			return time.Time{}, err
		}
	}
	return c.expiryBaseTime(ctx)
}
