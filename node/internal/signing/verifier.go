package signing

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/semaphore"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Config configures a Verifier. One that only validates documents needs no field.
type Config struct {
	Catalog    *metadata.Catalog
	Settings   settings.Store
	OpenBlob   func(context.Context, digest.Digest) (io.ReadSeekCloser, int64, error) // from any node, but from no upstream
	IsMirrored func(repo string) bool
	Now        func() time.Time
	Log        *slog.Logger
}

// Verifier implements api.Verifier. It is safe for concurrent use.
type Verifier struct {
	cfg    Config
	policy settings.Cache[policy]
	// Whoever may pull can ask who has signed an image, so that has lower limits and slots of its own.
	tagLimits, displayLimits limits

	passed, refused, unavailable atomic.Int64
}

// New returns a Verifier.
func New(cfg Config) *Verifier {
	memory := semaphore.NewWeighted(maxFileSize)
	return &Verifier{
		cfg: cfg,
		tagLimits: limits{
			maxFiles: 1000, maxNewestBytes: maxFileSize, maxBytes: maxFileSize,
			timeout: 20 * time.Second, slots: make(chan struct{}, 8), memory: memory,
		},
		displayLimits: limits{
			maxFiles: 200, maxNewestBytes: maxFileSize, maxBytes: 2 << 20,
			timeout: 4 * time.Second, slots: make(chan struct{}, 4), memory: memory,
		},
	}
}

// Stats counts the tags that CheckTags has judged by a rule.
type Stats struct{ Passed, Refused, Unavailable int64 }

// Stats returns the counts since the start of the node.
func (v *Verifier) Stats() Stats {
	return Stats{v.passed.Load(), v.refused.Load(), v.unavailable.Load()}
}

func (v *Verifier) currentPolicy() (policy, error) {
	return v.policy.Get(v.cfg.Settings.Version, func() (policy, error) { return loadPolicy(v.cfg.Settings, v.cfg.Log) })
}

// syncPolicy is currentPolicy once the replica has every key and signature that was added or removed at another node.
func (v *Verifier) syncPolicy(ctx context.Context) (policy, error) {
	if err := v.cfg.Catalog.Sync(ctx); err != nil {
		return policy{}, err
	}
	return v.currentPolicy()
}

// CheckTags implements api.Verifier. Tags that no rule selects cost no read.
func (v *Verifier) CheckTags(ctx context.Context, tags []metadata.TagTarget, added []oci.Manifest, loadAdded oci.ManifestLoader) error {
	p, err := v.currentPolicy()
	if err != nil || !slices.ContainsFunc(tags, func(t metadata.TagTarget) bool { return p.listNeeds(t) != nil }) {
		return err
	}
	if p, err = v.syncPolicy(ctx); err != nil {
		return err
	}
	for _, t := range tags {
		if p.listNeeds(t) == nil {
			continue
		}
		if err := v.checkTag(ctx, p, t, transaction{tags, added, loadAdded}); errors.Is(err, oci.ErrDenied) {
			v.refused.Add(1)
			return err
		} else if err != nil {
			v.unavailable.Add(1)
			return err
		}
		v.passed.Add(1)
	}
	return nil
}

// PreviewTag is CheckTags for a tag that is only planned, and which Stats therefore does not count. Of tags, which
// are planned with it, only the attachments matter.
func (v *Verifier) PreviewTag(
	ctx context.Context, t metadata.TagTarget, tags []metadata.TagTarget, added []oci.Manifest, loadAdded oci.ManifestLoader,
) error {
	p, err := v.currentPolicy()
	if err != nil || p.listNeeds(t) == nil {
		return err
	}
	return v.checkTag(ctx, p, t, transaction{tags, added, loadAdded})
}

// DescribeNeeds implements api.Admin.DescribeNeeds.
func (v *Verifier) DescribeNeeds(repo, tag string) (texts []string, err error) {
	p, err := v.currentPolicy()
	for _, n := range p.listNeeds(metadata.TagTarget{Repo: repo, Tag: tag}) {
		texts = append(texts, n.String())
	}
	return texts, err
}

// checkTag returns nil if the image of t meets all rules that select t.
func (v *Verifier) checkTag(ctx context.Context, p policy, t metadata.TagTarget, pending transaction) error {
	unmet := p.listNeeds(t)
	now := v.cfg.Now()
	s := search{cfg: v.cfg, limits: v.tagLimits, pending: pending, repo: t.Repo, image: t.Digest, signers: p.selectSigners(unmet...)}
	s.isWanted = func(predicateType string) bool {
		return slices.ContainsFunc(unmet, func(n need) bool { return n.predicateType == predicateType })
	}
	s.isEnough = func(c claim) bool {
		unmet = slices.DeleteFunc(unmet, func(n need) bool { return n.isMetBy(c, now) })
		return len(unmet) == 0
	}
	s.run(ctx)
	if len(unmet) == 0 {
		return nil
	}
	for _, n := range unmet {
		if !slices.ContainsFunc(s.claims, n.matches) {
			return v.explainRefusal(t, n, &s)
		}
	}
	if isRollback, err := v.hasNamedBefore(ctx, t); isRollback || err != nil { // only ages are wrong
		return err
	}
	return v.explainRefusal(t, unmet[0], &s)
}

// hasNamedBefore reports whether the tag names its image already, or did so within the reach of its stack or the history.
func (v *Verifier) hasNamedBefore(ctx context.Context, t metadata.TagTarget) (bool, error) {
	if current, err := v.cfg.Catalog.TagHere(t.Repo, t.Tag); err != nil || current.Digest == t.Digest || !t.Set.IsZero() {
		return err == nil, err
	}
	isOnStack := false
	err := v.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		moves, err := view.TagMoves(t.Repo, t.Tag)
		isOnStack = slices.ContainsFunc(moves, func(move metadata.TagMove) bool { return move.Digest == t.Digest })
		return err
	})
	if isOnStack || err != nil {
		return isOnStack, err
	}
	for before := uint64(0); ; {
		page, err := v.cfg.Catalog.History(ctx, before, -1, func(repo string, tags []string) bool { return repo == t.Repo && slices.Contains(tags, t.Tag) })
		for _, change := range page.Items {
			before = change.Number
			if change.Before == t.Digest {
				return true, nil
			}
		}
		if err != nil || !page.More {
			return false, err
		}
	}
}

// explainRefusal returns the error for a need that the search has not met.
func (v *Verifier) explainRefusal(t metadata.TagTarget, n need, s *search) error {
	text := fmt.Sprintf("tag %s:%s needs %s (rule %s)", t.Repo, t.Tag, n, n.scope)
	rejected := selectReason(s.rejections, n)
	switch {
	case s.errUnread != nil: // it is not wrapped, because callers would take its kind for that of the image
		v.cfg.Log.Warn("cannot read an attachment", "repository", t.Repo, "digest", t.Digest, "error", s.errUnread)
		return oci.ErrUnavailable.Because("%s, and an attachment of %s cannot be read now: try again, or sign the image again", text, t.Digest)
	case s.isTruncated:
		return oci.ErrDenied.Because("%s, and %s has none within the limits of %s: delete attachments, or attach a smaller one", text, t.Digest, s.limits)
	case slices.ContainsFunc(s.claims, func(c claim) bool { return n.matches(c) && !c.time.IsZero() }):
		return oci.ErrDenied.Because("%s, but the timestamp in that of %s is too old or in the future: attest the image again", text, t.Digest)
	case slices.ContainsFunc(s.claims, n.matches):
		return oci.ErrDenied.Because("%s, but that of %s has no time, so it counts as too old: "+
			"add a field timestamp to its predicate, or remove within from the rule", text, t.Digest)
	case rejected != nil:
		return oci.ErrDenied.Because("%s, but what is attached to %s %s", text, t.Digest, rejected.text)
	case s.filesRead > 0 && slices.ContainsFunc(s.signers, func(by *signer) bool { return by.Name == n.signer && len(by.roots) > 0 }):
		return oci.ErrDenied.Because("%s, but what is attached to %s has another type, or was signed with a key: flotilla inspect lists it", text, t.Digest)
	case s.filesRead > 0:
		return oci.ErrDenied.Because("%s, but what is attached to %s has another key, digest or type", text, t.Digest)
	}
	return oci.ErrDenied.Because("%s, and %s has none: push the image by digest or under another tag, run cosign, and then set this tag", text, t.Digest)
}

// CheckedCatalog is a catalog whose SetTags obeys the rules. It is for site lists and bundles, which set tags without
// a request.
type CheckedCatalog struct {
	*metadata.Catalog
	Verifier *Verifier
}

// SetTags sets all tags or none.
func (c CheckedCatalog) SetTags(ctx context.Context, targets []metadata.TagTarget) error {
	if err := c.Verifier.CheckTags(ctx, targets, nil, nil); err != nil {
		return err
	}
	return c.Catalog.SetTags(ctx, targets)
}
