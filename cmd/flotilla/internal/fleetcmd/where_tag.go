package fleetcmd

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
	"github.com/flotilla-registry/flotilla/internal/backoff"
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

// resolveAwaitedImage returns image with its full digest, if it has a digest. With --wait, it first waits for the tag
// of NAME:TAG@DIGEST. The result has a TagWithDigest only in that case.
func resolveAwaitedImage(ctx context.Context, r *cli.Remote, image frame.ImageName, zone zoneWait, sites siteWait) (_ frame.ImageName, err error) {
	if image.TagWithDigest == "" || zone.wait == 0 || zone.fetch { // --fetch gets a mirrored digest without its tag
		image.TagWithDigest = ""
		return frame.ExpandShortDigest(ctx, r, image)
	}
	// Each form asks its own route, because the two routes need different rights.
	image.Ref.Digest, err = waitForTag(ctx, image, zone.wait, func() (digest.Digest, error) {
		if sites.sites.Site != "" {
			found, err := r.Client().WhereAtSites(ctx, image.Repo, image.TagWithDigest, sites.sites)
			return found.Digest, err
		}
		found, err := r.Client().Where(ctx, client.ImageQuery{Repo: image.Repo, Ref: image.TagWithDigest})
		return found.Digest, err
	})
	return image, err
}
