package mirror

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
)

// These limits apply to the copy of one tag.
const (
	maxSubjectsAtOnce  = 24
	maxReferrersAtOnce = 8 // of one subject
)

// errBlockedAttachment marks a block that concerns an attachment, and not the image itself.
var errBlockedAttachment = errors.New("an attachment is refused")

// copyAttachments recursively copies the referrers and attachment tags of subjects. Subjects that the mesh
// already had are checked too, because they may have been signed since they were copied.
func (t *tagCopy) copyAttachments(ctx context.Context, subjects []digest.Digest) error {
	err := WalkAttachmentsAtOnce(subjects, maxSubjectsAtOnce, func(subject digest.Digest) ([]digest.Digest, error) {
		referrers, err := t.copyReferrers(ctx, subject)
		if err != nil {
			return nil, err
		}
		sboms, err := t.copyAttachmentTags(ctx, subject)
		return append(referrers, sboms...), err
	})
	if oci.IsBlocked(err) {
		return fmt.Errorf("%w: %w", errBlockedAttachment, err)
	}
	return err
}

// copyAttachmentTags copies those attachment tags of subject that the upstream lists. It returns the
// SBOMs among them, which cosign signs like images.
func (t *tagCopy) copyAttachmentTags(ctx context.Context, subject digest.Digest) (sboms []digest.Digest, err error) {
	tags := CandidateAttachmentTags(subject, t.upstreamTags, !t.hasNoTagList)
	return collectAtOnce(tags, len(tags), func(tag string) ([]digest.Digest, error) {
		if t.rule.selectsTag(tag) {
			return nil, nil
		}
		_, err := repeatIfOvertaken(func() (bool, error) { return t.tryCopyTag(ctx, tag) })
		if err != nil && !IsSkippableAttachment(err) {
			return nil, fmt.Errorf("%s: %w", tag, err)
		}
		if !strings.HasSuffix(tag, ".sbom") {
			return nil, nil
		}

		d, err := t.m.storedTagDigest(ctx, reference{t.repo, tag})
		if err != nil || d == "" {
			return nil, err
		}
		return []digest.Digest{d}, nil
	})
}

// copyReferrers copies the artifacts that refer to subject, and returns their manifests.
func (t *tagCopy) copyReferrers(ctx context.Context, subject digest.Digest) (copied []digest.Digest, err error) {
	referrers, err := t.listReferrers(ctx, subject)
	if err != nil && !IsSkippableAttachment(err) {
		return nil, fmt.Errorf("what refers to %s: %w", subject, err)
	}
	return collectAtOnce(referrers, maxReferrersAtOnce, func(referrer oci.Descriptor) ([]digest.Digest, error) {
		manifests, err := t.copyAttachment(ctx, referrer)
		if err != nil && !IsSkippableAttachment(err) {
			return nil, fmt.Errorf("%s, which refers to %s: %w", referrer.Digest, subject, err)
		}
		if err == nil && !t.isPermanent {
			t.copiedReferrers.Store(referrer.Digest, nil)
		}
		return manifests, nil
	})
}

// copyAttachment copies an image without looking for its attachments, and returns its manifests.
func (t *tagCopy) copyAttachment(ctx context.Context, root oci.Descriptor) ([]digest.Digest, error) {
	if err := t.slot.charge(ctx, root); err != nil {
		return nil, err
	}
	if root.Size > maxCheapManifestBytes {
		t.largeAttachmentMu.Lock()
		defer t.largeAttachmentMu.Unlock()
	}
	return t.images.copyImage(ctx, root.Digest)
}

// referrersAPI is what the first request for referrers has shown about one repository. It lasts for one run, and says
// nothing about other repositories, which a proxy may serve from another registry.
type referrersAPI struct {
	isAsked  atomic.Bool
	answered chan struct{} // closed when the first request has ended
	isAbsent atomic.Bool
	probed   referrersAnswer // set by probeReferrersAPI; valid once answered is closed
}

// referrersAnswer is the result of upstream.Registry.ReferrersFromAPI for one subject.
type referrersAnswer struct {
	subject   digest.Digest
	referrers []oci.Descriptor
	support   upstream.ReferrersSupport
	err       error
}

// listReferrers is upstream.Registry.Referrers without the requests whose answers are known.
func (t *tagCopy) listReferrers(ctx context.Context, subject digest.Digest) (referrers []oci.Descriptor, err error) {
	if answer := t.askReferrersAPI(ctx, subject); answer.support == upstream.ReferrersAnswered {
		return answer.referrers, answer.err
	}

	// A tag may have moved since the list was read, and its new image been signed.
	if t.trustsTagList && !t.isMove.Load() && !t.upstreamHasTag(oci.ReferrersTag(subject)) {
		return nil, nil
	}
	err = t.callUpstream(ctx, func(ctx context.Context) (err error) {
		referrers, err = t.client.registry.ReferrersFromTag(ctx, t.upstreamRepo, subject)
		return err
	})
	return referrers, err
}

// probeReferrersAPI sends the repository's first request for referrers in the background, unless it has been sent.
// All tags wait for that answer, so a tag asks about its stored image while the upstream resolves it.
func (c *tagCopier) probeReferrersAPI(ctx context.Context, stored digest.Digest, resolved <-chan digest.Digest) (wait func()) {
	api := &c.referrersAPI
	if api.isAsked.Swap(true) {
		return func() {}
	}

	go func() {
		defer close(api.answered)
		answer := c.requestReferrers(ctx, stored)

		// If the tag has moved, the upstream may have deleted the image, and a 404 says nothing about the API.
		if <-resolved == stored {
			api.probed = answer
			api.noteIfAbsent(answer)
		}
	}()
	return func() { <-api.answered }
}

func (api *referrersAPI) noteIfAbsent(answer referrersAnswer) {
	if answer.support == upstream.ReferrersUnrouted {
		api.isAbsent.Store(true)
	}
}

// askReferrersAPI is requestReferrers, unless the probe has the answer, or the repository has shown that it has no such API.
func (t *tagCopy) askReferrersAPI(ctx context.Context, subject digest.Digest) referrersAnswer {
	api := &t.referrersAPI
	if isFirst := !api.isAsked.Swap(true); isFirst {
		defer close(api.answered)
	} else {
		select {
		case <-api.answered:
		case <-ctx.Done():
			return referrersAnswer{support: upstream.ReferrersAnswered, err: context.Cause(ctx)}
		}
	}
	if api.isAbsent.Load() {
		return referrersAnswer{support: upstream.ReferrersUnrouted}
	}

	// An image may have been signed after the probe, and before a tag has moved to it.
	if api.probed.subject == subject && !t.isMove.Load() {
		return api.probed
	}
	answer := t.requestReferrers(ctx, subject)
	api.noteIfAbsent(answer)
	return answer
}

// requestReferrers is upstream.Registry.ReferrersFromAPI within the limits for background work.
func (c *tagCopier) requestReferrers(ctx context.Context, subject digest.Digest) referrersAnswer {
	a := referrersAnswer{subject: subject}
	a.err = c.callUpstream(ctx, func(ctx context.Context) (err error) {
		a.referrers, a.support, err = c.client.registry.ReferrersFromAPI(ctx, c.upstreamRepo, subject)
		return err
	})
	return a
}
