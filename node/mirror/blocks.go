package mirror

import (
	"context"
	"errors"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Blocks knows the images that must not be fetched or tagged.
type Blocks interface {
	// CheckManifest returns ErrDenied if the manifest d is blocked in repo.
	CheckManifest(repo string, d digest.Digest) error
	// RecordUpstreamAnswer stores that the upstream of repo has blocked the image d, or serves it if reason is "".
	RecordUpstreamAnswer(ctx context.Context, repo string, d digest.Digest, reason string) error
}

// checkUnblocked returns a block as a narrow refusal: a tag keeps its old image, with a warning that names the block.
func (m *Mirror) checkUnblocked(repo string, d digest.Digest) error {
	if m.Blocks == nil {
		return nil
	}
	err := m.Blocks.CheckManifest(repo, d)
	if refusal, ok := errors.AsType[*oci.Error](err); ok && errors.Is(err, oci.ErrDenied) {
		return refusal.WithDetail(narrowRefusalDetail)
	}
	return err
}

// mayBeRecalled reports whether a site's cached answer for a tag names a blocked image. The block arrives at once with the site's
// list, and the centre has probably moved the tag back, so clients must not be refused until the answer expires.
func (m *Mirror) mayBeRecalled(u *upstreamConfig, repo string, cached digest.Digest) bool {
	return u.IsCentre() && errors.Is(m.checkUnblocked(repo, cached), oci.ErrDenied)
}

// trackBlock records what the upstream's answer for a manifest, the digest d or err, says about a block of a cached image.
// A site's centre needs none of that, since its list has the blocks.
func (o *upstreamClient) trackBlock(ctx context.Context, repo string, d digest.Digest, err error) {
	if o.m.Blocks == nil || o.u.IsCentre() {
		return
	}
	var reason string
	if refusal, ok := errors.AsType[*oci.Error](err); ok && isNarrowRefusal(err) {
		d, reason = oci.ParseBlockedMessage(refusal.Message)
	}
	if err != nil && (reason == "" || !o.m.hasManifest(repo, d)) {
		return
	}
	if err := o.m.Blocks.RecordUpstreamAnswer(ctx, repo, d, reason); err != nil {
		o.m.Log.Warn("could not store a block of an upstream", "repository", repo, "digest", d, "error", err)
	}
}

// mayBlock reports whether u may be a mesh that can block images without telling this one in a site list.
func (m *Mirror) mayBlock(u *upstreamConfig) bool {
	revision, isPlain := m.plainUpstreams.Get(u.Folder)
	return m.Blocks != nil && u.IsOnline() && !u.IsCentre() && (!isPlain || revision != u.Revision)
}

// deferBlockCheck notes that u has served a manifest at the time confirmed, or now if that is zero.
func (m *Mirror) deferBlockCheck(u *upstreamConfig, manifest reference, confirmed time.Time) {
	if !m.mayBlock(u) {
		return
	}
	ttl := u.CheckAfter
	if !confirmed.IsZero() {
		ttl = min(ttl, ttl-time.Since(confirmed))
	}
	m.blockChecks.Put(manifest, struct{}{}, ttl)
}

// learnUpstreamBlock has the coordinator check the cached manifest q.Have as it checks a tag, and store its block. No
// tag need name a blocked image, so without this check it could still be pulled by its digest. The copy is served if
// there is no answer.
func (m *Mirror) learnUpstreamBlock(ctx context.Context, u *upstreamConfig, q lookupRequest) {
	manifest := reference{q.Repo, q.Reference}
	wholeUpstream := reference{repo: u.Folder}
	_, isChecked := m.blockChecks.Get(manifest)
	if _, isFailing := m.blockChecks.Get(wholeUpstream); isChecked || isFailing || !m.mayBlock(u) {
		return
	}
	short, cancel := context.WithTimeout(ctx, 2*staleTimeout)
	defer cancel()
	q.ChecksBlock = true
	if _, err := m.askCoordinator(short, u, q); err == nil {
		m.deferBlockCheck(u, manifest, time.Time{})
	} else if ctx.Err() == nil {
		m.blockChecks.Put(wholeUpstream, struct{}{}, maxProbePauses*m.Pause)
	}
}

// lookupBlock answers learnUpstreamBlock as the coordinator.
func (o *upstreamClient) lookupBlock(ctx context.Context, q lookupRequest) (lookupResult, error) {
	if o.registry.MayBeMesh() {
		_, _ = o.lookupWithStaleTimeout(ctx, func(ctx context.Context) (lookupResult, error) { // trackBlock gets the result
			key := o.scopedKey(ctx, reference{q.Repo, "block " + q.Reference})
			return o.shareLookup(ctx, key, func(ctx context.Context) (lookupResult, error) {
				head, err := o.registry.Head(ctx, q.Name, q.Reference)
				o.recordResult(err)
				o.trackBlock(ctx, q.Repo, head.Digest, err)
				return lookupResult{}, err
			})
		})
	}
	return lookupResult{Digest: q.Have}, nil
}
