package api

import (
	"context"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata"
)

// maxSourceLookups limits the concurrent lookups of one promotion.
const maxSourceLookups = 16

// sourceLookup asks the source of a promotion for a manifest, or for its referrers. Either may cost a round trip to the
// leader or the upstream.
type sourceLookup struct {
	ref         oci.Reference
	isReferrers bool
}

// sourceAnswer is the result of a sourceLookup.
type sourceAnswer struct {
	digest    digest.Digest
	referrers []oci.Descriptor // without annotations, which can be large
	warning   string
	err       error
}

// lookUpAhead makes lookups concurrently, and keeps their answers for takeAnswer. It starts no more after a failure, at
// which the promotion will end.
func (p *promotionPlan) lookUpAhead(ctx context.Context, lookups []sourceLookup) {
	answers := make([]*sourceAnswer, len(lookups))
	group, failed := errgroup.WithContext(ctx)
	group.SetLimit(maxSourceLookups)
	isStarted := map[sourceLookup]bool{}
	for i, lookup := range lookups {
		if _, isAnswered := p.answers[lookup]; isAnswered || isStarted[lookup] {
			continue
		}
		isStarted[lookup] = true
		group.Go(func() error {
			if failed.Err() != nil {
				return nil
			}
			answer := p.lookUp(ctx, lookup)
			answers[i] = &answer
			progress.Advance(ctx)
			if oci.IsManifestUnknown(answer.err) {
				return nil
			}
			return answer.err
		})
	}
	_ = group.Wait() // the answers have the errors

	for i, answer := range answers {
		if answer != nil {
			p.answers[lookups[i]] = *answer
		}
	}
}

// takeAnswer returns the answer that lookUpAhead has kept, or else makes the lookup.
func (p *promotionPlan) takeAnswer(ctx context.Context, lookup sourceLookup) sourceAnswer {
	answer, isAnswered := p.answers[lookup]
	if !isAnswered {
		answer = p.lookUp(ctx, lookup)
	}
	delete(p.answers, lookup)
	p.warn(answer.warning)
	return answer
}

// lookUp is safe for concurrent use. If the source is mirrored, it makes sure that the mesh stores a manifest that it finds.
func (p *promotionPlan) lookUp(ctx context.Context, lookup sourceLookup) (answer sourceAnswer) {
	ref := lookup.ref
	switch {
	case lookup.isReferrers && p.isMirrored:
		var all []oci.Descriptor
		all, answer.warning, answer.err = p.server.Mirror.Referrers(ctx, p.from, ref.Digest)
		for _, referrer := range all {
			answer.referrers = append(answer.referrers, oci.Descriptor{Digest: referrer.Digest, Size: referrer.Size})
		}
	case lookup.isReferrers:
		answer.referrers, answer.err = p.listStoredReferrers(ctx, ref.Digest)
	case p.isMirrored:
		answer.digest, answer.warning, answer.err = p.server.Mirror.ManifestOfAge(ctx, p.from, ref)
	case ref.Digest != "":
		answer.digest = ref.Digest
	default:
		tag, err := p.server.Catalog.TagHere(p.from, ref.Tag)
		if err == nil && tag.Digest == "" {
			err = oci.ErrManifestUnknown
		}
		answer = sourceAnswer{digest: tag.Digest, err: err}
	}
	return answer
}

func (p *promotionPlan) listStoredReferrers(ctx context.Context, subject digest.Digest) ([]oci.Descriptor, error) {
	var all []oci.Descriptor
	var size int64
	for next := (metadata.Page{N: metadata.MaxPromotedManifests}); ; { // large annotations make a page shorter
		page, err := p.server.Catalog.Referrers(ctx, p.from, subject, "", next)
		for _, referrer := range page.Items {
			all = append(all, oci.Descriptor{Digest: referrer.Digest, Size: referrer.Size})
			size += referrer.Size
			next.Last = referrer.Digest.String()
		}
		exceedsLimits := len(all) >= metadata.MaxPromotedManifests || size > metadata.MaxPromotedBytes // addManifest refuses these
		if err != nil || !page.More || exceedsLimits {
			return all, err
		}
	}
}

// fetchManifestsAhead has a mirrored source fetch the manifests that addImage is about to load. It stops where
// addManifest would refuse the promotion.
func (p *promotionPlan) fetchManifestsAhead(ctx context.Context, manifests []oci.Descriptor) {
	if !p.isMirrored {
		return
	}
	var lookups []sourceLookup
	size := p.manifestBytes
	for _, m := range manifests {
		if p.hasManifest[m.Digest] || !oci.IsManifestType(m.MediaType) {
			continue
		}
		size += m.Size
		if len(p.manifests)+len(lookups) >= metadata.MaxPromotedManifests || size > metadata.MaxPromotedBytes {
			break
		}
		lookups = append(lookups, sourceLookup{ref: oci.Reference{Digest: m.Digest}})
	}
	p.lookUpAhead(ctx, lookups)
}

// findAttachmentsAhead makes the lookups of addAttachmentsOf for several subjects.
func (p *promotionPlan) findAttachmentsAhead(ctx context.Context, subjects []oci.Manifest) {
	var lookups []sourceLookup
	for _, subject := range subjects {
		lookups = append(lookups, newReferrersLookup(subject.Digest))
		for _, tag := range p.listAttachmentTags(subject.Digest) {
			lookups = append(lookups, sourceLookup{ref: oci.Reference{Tag: tag}})
		}
	}
	p.lookUpAhead(ctx, lookups)

	var referrers []oci.Descriptor
	for _, subject := range subjects {
		referrers = append(referrers, p.answers[newReferrersLookup(subject.Digest)].referrers...)
	}
	p.fetchManifestsAhead(ctx, referrers)
}

func newReferrersLookup(subject digest.Digest) sourceLookup {
	return sourceLookup{ref: oci.Reference{Digest: subject}, isReferrers: true}
}
