package fleetcmd

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// waitForTag polls until the tag of NAME:TAG@DIGEST names the digest, which may be short, and returns the full digest.
func waitForTag(ctx context.Context, image frame.ImageName, wait time.Duration, readTag func() (digest.Digest, error)) (digest.Digest, error) {
	deadline := time.Now().Add(wait)
	hasAnswered := false
	pauses := backoff.Exponential{First: minPollInterval, Max: maxPollInterval}
	for pause := pauses.First; ; pause = pauses.Next(pause) {
		current, err := readTag()
		switch {
		case err == nil && image.MatchesDigest(current):
			return current, nil
		case err == nil:
			err = fmt.Errorf("it points to %s", current)
		case frame.IsUnknownImage(err):
			err = errors.New("the tag does not exist")
		case !isRetryable(err, hasAnswered):
			return "", err
		}
		hasAnswered = true
		left := time.Until(deadline)
		if left <= 0 {
			return "", fmt.Errorf("%s:%s does not point to %s after %s: %w", image.Repo, image.TagWithDigest, image.Ref.Digest, wait, err)
		}
		if !backoff.Sleep(ctx, min(pause, left)) {
			return "", context.Cause(ctx)
		}
	}
}

// recheckTimeout is how long a wait repeats the check of a tag whose upstream does not answer in time. After that, the
// mesh's copy of the tag counts, as it does for a pull.
const recheckTimeout = 10 * time.Second

// tagState is what a node says of a tag.
type tagState struct {
	stored   digest.Digest
	upstream admin.UpstreamTag // zero unless a mirrored tag was rechecked
}

// tagReader reads a tag through the route of the command's form, because the two routes need different rights.
type tagReader struct {
	mesh      *client.Client
	repo, tag string
	sites     admin.SiteSelector // zero for a zone
}

func (t tagReader) read(ctx context.Context, isRecheck bool) (tagState, error) {
	where, whereAtSites := t.mesh.Where, t.mesh.WhereAtSites
	if isRecheck {
		where, whereAtSites = t.mesh.RecheckWhere, t.mesh.RecheckWhereAtSites
	}

	if t.sites.Site != "" {
		found, err := whereAtSites(ctx, t.repo, t.tag, t.sites)
		return tagState{found.Digest, found.Upstream}, err
	}
	found, err := where(ctx, client.ImageQuery{Repo: t.repo, Ref: t.tag})
	return tagState{found.Digest, found.Upstream}, err
}

// recheckTag repeats recheck until the node has answered, and the upstream too unless that takes recheckTimeout.
func recheckTag(ctx context.Context, wait time.Duration, recheck func() (tagState, error)) (tagState, error) {
	began := time.Now()
	hasAnswered := false
	pauses := backoff.Exponential{First: minPollInterval, Max: maxPollInterval}
	for pause := pauses.First; ; pause = pauses.Next(pause) {
		state, err := recheck()
		limit := wait
		switch {
		case err == nil && state.upstream.IsStale:
			limit = min(wait, recheckTimeout)
		case err == nil, !isRetryable(err, hasAnswered):
			return state, err
		}
		hasAnswered = true

		left := limit - time.Since(began)
		if left <= 0 {
			return state, err
		}
		if !backoff.Sleep(ctx, min(pause, left)) {
			return state, context.Cause(ctx)
		}
	}
}

// resolveAwaitedImage returns image with its full digest, if it has a digest. With --wait, it first checks a mirrored
// tag at its upstream, and waits until the mesh's tag names the upstream's image, or that of NAME:TAG@DIGEST. The
// result has a TagWithDigest only after such a wait.
func resolveAwaitedImage(ctx context.Context, r *cli.Remote, image frame.ImageName, zone zoneWait, sites siteWait) (_ frame.ImageName, err error) {
	began := time.Now()
	reader := tagReader{mesh: r.Client(), repo: image.Repo, tag: image.TagWithDigest, sites: sites.sites}
	needsRecheck := true

	if zone.wait > 0 && image.Ref.Tag != "" {
		reader.tag = image.Ref.Tag
		state, err := recheckTag(ctx, zone.wait, func() (tagState, error) { return reader.read(ctx, true) })
		if err != nil {
			return image, frame.ExplainMissingTag(ctx, r, err, image)
		}
		needsRecheck = false

		// The mesh's tag keeps its old image until the new one has been copied.
		if moved := state.upstream.Digest; moved != "" && moved != state.stored {
			image.TagWithDigest = image.Ref.Tag
			image.Ref = oci.Reference{Digest: moved}
		}
	}

	if image.TagWithDigest == "" || zone.wait == 0 || zone.fetch { // --fetch gets a mirrored digest without its tag
		image.TagWithDigest = ""
		return frame.ExpandShortDigest(ctx, r, image)
	}

	left := zone.wait - time.Since(began).Truncate(time.Second)
	image.Ref.Digest, err = waitForTag(ctx, image, max(left, 0), func() (digest.Digest, error) {
		state, err := reader.read(ctx, needsRecheck)
		needsRecheck = false
		return state.stored, err
	})
	return image, err
}
