package mirror

import (
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/waiting"
)

// With a minimum age, a tag lags like any other (tag_move.go), but its new image is not served meanwhile. The metadata
// gets a tag only when the upstream has just named an image that is of age. Pins, site lists and bundles read the
// metadata, so they need no rule of their own. The first pull of a new tag is served without setting that tag.

// errWaiting is wrapped if a sync or a pin skips a tag whose image has not reached the minimum age.
var errWaiting = errors.New("the image waits for its minimum age")

// errUnrecorded is wrapped if the wait of an image cannot begin, as without a quorum.
var errUnrecorded = errors.New("the image is not recorded")

// IsWaiting reports whether err says that a new tag has not reached the minimum age of its upstream.
func IsWaiting(err error) bool { return errors.Is(err, errWaiting) }

func (r reference) toWaitingTag() waiting.Tag { return waiting.Tag{Repo: r.repo, Name: r.name} }

// tagAnswer is what an upstream has just said of a tag.
type tagAnswer struct {
	tag        reference
	stored     digest.Digest // what the tag names in the mesh, or ""
	atUpstream digest.Digest
	isPull     bool // a client has asked, and not a command, a sync or a pin
	isFirstRun bool // see copyRule
}

// isSubjectToAge reports whether a tag must wait before it moves from one image to another. Signatures and attestations
// do not, because the image that is served needs them at once.
func (m *Mirror) isSubjectToAge(u *upstreamConfig, tag reference, from, to digest.Digest) bool {
	if u.MinAge == 0 || from == to {
		return false
	}
	if oci.SubjectOfTag(tag.name, to) == "" || (from != "" && oci.SubjectOfTag(tag.name, from) == "") {
		return true
	}

	// A new tag that is named after its own image waits, and does not become an attachment by being overwritten.
	s, err := m.waiting.Find(tag.toWaitingTag())
	return err != nil || s.Digest != ""
}

// ageVerdict says whether a tag follows an answer of its upstream.
type ageVerdict struct {
	isWaiting bool
	served    digest.Digest // what pulls get meanwhile; "" if the tag is new, and nobody has pulled it
}

// decideOnAge records an answer of the upstream, and decides whether the tag follows it. Every answer for a tag must pass
// here, since also one that changes nothing ends the wait for another image.
func (o *upstreamClient) decideOnAge(ctx context.Context, a tagAnswer) (ageVerdict, error) {
	m := o.m
	if !m.isSubjectToAge(o.u, a.tag, a.stored, a.atUpstream) {
		if a.stored == a.atUpstream {
			o.dropSighting(ctx, a.tag)
		}
		return ageVerdict{}, nil
	}

	verdict := ageVerdict{isWaiting: true, served: a.stored}
	seen := waiting.Observation{
		Tag: a.tag.toWaitingTag(), Digest: a.atUpstream, MinAge: o.u.MinAge,
		IsBulk: a.stored == "" && !a.isPull, IsCopy: a.stored == "" && a.isFirstRun,
	}
	if a.stored == "" {
		verdict.served = m.findFirstPulled(a.tag)
	}
	if verdict.served == "" && a.isPull && m.checkUnblocked(a.tag.repo, a.atUpstream) == nil {
		seen.FirstPulled = a.atUpstream
		verdict.served = a.atUpstream
	}

	sighting, err := m.waiting.Observe(ctx, seen)
	switch {
	case err == nil:
		verdict.isWaiting = !m.isAdmissible(ctx, o.u, sighting)
		return verdict, nil
	case seen.FirstPulled == "" && errors.Is(err, waiting.ErrFull): // the status warns of it
		return verdict, nil
	case errors.Is(err, waiting.ErrFull): // without a record, the tag's next image would be served as a first pull too
		return verdict, oci.ErrUnavailable.Because("%d tags wait for their minimum age, which is the limit: pull by digest, or try again later", waiting.MaxSightings)
	}
	return verdict, oci.ErrUnavailable.Because("the mesh cannot record a new image now, which its minimum age requires").Wrap(errors.Join(errUnrecorded, err))
}

// isAdmissible reports whether a tag may follow its upstream to the image of a sighting.
func (m *Mirror) isAdmissible(ctx context.Context, u *upstreamConfig, s waiting.Sighting) bool {
	return m.explainStop(s) == "" && m.waiting.IsOfAge(ctx, s, u.MinAge)
}

// explainStop returns why time does not end the wait of a sighting, or "".
func (m *Mirror) explainStop(s waiting.Sighting) string {
	if m.checkUnblocked(s.Repo, s.Digest) != nil {
		return "the image is blocked"
	}
	if m.Immutable(s.Repo, s.Name) {
		if served := m.findServed(s); served != "" && served != s.Digest {
			return "the tag is immutable"
		}
	}
	return ""
}

// guardMinAge returns errOvertaken unless the tags of p may name its manifest. The upstream's answer was judged
// before, but a copy takes time, in which the tag or the setting may change.
func (m *Mirror) guardMinAge(ctx context.Context, p *metadata.Put) error {
	u := m.upstreams.Current().Lookup(p.Repo)
	if u == nil || u.MinAge == 0 {
		return nil
	}

	for _, tag := range p.Tags {
		current, err := m.Catalog.TagHere(p.Repo, tag)
		if err != nil {
			return err
		}
		if !m.isSubjectToAge(u, reference{p.Repo, tag}, current.Digest, p.Manifest.Digest) {
			continue
		}

		s, err := m.waiting.Find(waiting.Tag{Repo: p.Repo, Name: tag})
		if err != nil {
			return err
		}
		if s.Digest != p.Manifest.Digest || !m.isAdmissible(ctx, u, s) {
			return errOvertaken
		}
		if s.IsCopy && current.Digest == "" { // as that run would have set it
			p.TagsSet = m.Catalog.LogTime()
		}
	}
	return nil
}

// dropSighting ends the wait of a tag, if it has one, because the upstream no longer names that image.
func (o *upstreamClient) dropSighting(ctx context.Context, tag reference) {
	s, err := o.m.waiting.Find(tag.toWaitingTag())
	if err == nil && s.Digest != "" {
		err = o.m.waiting.Drop(ctx, s)
	}
	if err != nil {
		o.m.Log.Warn("could not end the wait of a tag", "repository", tag.repo, "tag", tag.name, "error", err)
	}
}

// findFirstPulled returns the image that pulls get for a tag which the mesh has not set, or "".
func (m *Mirror) findFirstPulled(tag reference) digest.Digest {
	s, err := m.waiting.Find(tag.toWaitingTag())
	if err != nil || s.FirstPulled == "" {
		return ""
	}
	if current, err := m.Catalog.TagHere(tag.repo, tag.name); err != nil || current.Digest != "" {
		return ""
	}
	if _, err := m.Catalog.ManifestHere(tag.repo, s.FirstPulled); oci.IsManifestUnknown(err) { // it never arrived, or was deleted
		return ""
	}
	return s.FirstPulled
}

// isFirstPullWithdrawn reports whether err says that the upstream has deleted a tag which the mesh has not set. The image
// of its first pull is then no copy to fall back on.
func (o *upstreamClient) isFirstPullWithdrawn(ctx context.Context, tag reference, err error) bool {
	if o.u.MinAge == 0 || !oci.IsManifestUnknown(err) {
		return false
	}
	stored, err := o.m.storedTagDigest(ctx, tag)
	return err == nil && stored == ""
}

// findServed returns the image that pulls get during the wait of a sighting, or "".
func (m *Mirror) findServed(s waiting.Sighting) digest.Digest {
	if current, err := m.Catalog.TagHere(s.Repo, s.Name); err == nil && current.Digest != "" {
		return current.Digest
	}
	return m.findFirstPulled(reference{s.Repo, s.Name})
}

// hasWaitEnded reports whether a cached answer for a waiting tag is outdated. Thus an admission takes effect at once on
// every node.
func (m *Mirror) hasWaitEnded(tag reference) bool {
	s, err := m.waiting.Find(tag.toWaitingTag())
	return err == nil && (s.Digest == "" || s.IsAdmitted)
}

// answerWaitingTag is the end of refreshTag for a tag that waits.
func (o *upstreamClient) answerWaitingTag(
	ctx context.Context, q lookupRequest, a tagAnswer, served digest.Digest, askedAt time.Time,
) (f lookupResult, err error) {
	answer := newWaitingConfirmation(a, served, askedAt, o.u.CheckAfter)
	if a.stored == "" && !o.m.hasManifest(q.Repo, answer.digest) {
		if f.Fetched, err = o.fetchAndStoreManifest(ctx, q, answer.digest); err != nil {
			return f, err
		}
	}
	if served == "" {
		if err := o.m.checkUnblocked(q.Repo, a.atUpstream); err != nil {
			return f, err
		}
	}
	o.cacheTagAnswer(a.tag, answer)

	// The client of a first pull fetches what it needs, and may want only the digest.
	if served != a.atUpstream || !a.isPull {
		o.startWaitFetch(ctx, waitFetch{pendingMove: pendingMove{a.tag, a.atUpstream}}, q.Name, served)
	}

	result := answer.toResult(answer.ttl)
	result.Fetched = f.Fetched
	return result, nil
}

// newWaitingConfirmation returns the answer to cache for a tag that waits, and whose pulls get served.
func newWaitingConfirmation(a tagAnswer, served digest.Digest, at time.Time, ttl time.Duration) confirmation {
	answer := confirmation{digest: served, at: at, ttl: ttl, isWaiting: true, isUnset: a.stored == ""}
	if served == "" {
		answer.digest = a.atUpstream
		answer.isUnserved = true
	}
	return answer
}

// holdBackYoungTags removes the tags that clients must not see yet from an upstream's list.
func (o *upstreamClient) holdBackYoungTags(ctx context.Context, q lookupRequest, f lookupResult) lookupResult {
	if o.u.MinAge == 0 || q.List != listTags || q.Cause != "" {
		return f
	}

	shown, err := o.m.waiting.SelectNames(ctx, q.Repo, f.Tags, o.u.MinAge)
	switch {
	case errors.Is(err, waiting.ErrFull):
		f.Warning = "new tags are not listed: the minimum age applies to lists of at most " + strconv.Itoa(waiting.MaxNames) +
			" tags, in " + strconv.Itoa(waiting.MaxNameLists) + " repositories; add a sync for the versions that you need"
		o.m.Log.Info("the new tags of a list cannot begin their wait", "repository", q.Repo, "tags", len(f.Tags), "error", err)
	case err != nil:
		f.Warning = "new tags are not listed, because the mesh cannot record them now"
	}
	f.Tags = shown
	return f
}

// newWaitingError returns the error with which a sync or a pin skips a tag.
func newWaitingError(u *upstreamConfig) error {
	return oci.ErrManifestUnknown.Because("the image waits for the minimum age of %s", settings.FormatDuration(u.MinAge)).Wrap(errWaiting)
}

// newWaitingRefusal returns the error for a command that names a new tag. Commands only probe attachment tags.
func newWaitingRefusal(u *upstreamConfig, tag reference) error {
	if isAttachmentTag(tag.name) {
		return newWaitingError(u)
	}
	return oci.ErrConflict.Because("%s:%s waits for the minimum age of %s: see flotilla upstream list, or name the image by its digest",
		tag.repo, tag.name, settings.FormatDuration(u.MinAge))
}
