package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// releaseTries is how often it is tried to release what a pin held: for about an hour.
const releaseTries = 20

// Release undoes Keep in the background, for the repositories of a pin that was removed: blobs
// lose their links, and make room like others that are mirrored. held reports whether another
// pin covers an image with these tags. What a sync is for keeps its links, and so does what
// the upstream lacks, as images that were pushed while it was offline.
func (m *Mirror) Release(ctx context.Context, was oci.Pattern, held func(repo string, tags []string) (bool, error)) {
	m.background(ctx, func(ctx context.Context) {
		for try, pause := 1, m.Pause; ; try, pause = try+1, min(2*pause, longestPause) {
			err := m.release(ctx, was, held)
			if err == nil || ctx.Err() != nil {
				return
			}
			m.Log.Info("what a removed pin held cannot make room yet", "error", err, "retrying", try < releaseTries)
			if try == releaseTries {
				return
			}
			select {
			case <-time.After(pause):
			case <-ctx.Done():
				return
			}
		}
	})
}

// kept is a manifest of a repository that may have links.
type kept struct {
	oci.Manifest
	tags  []string
	stays bool
}

func (m *Mirror) release(ctx context.Context, was oci.Pattern, held func(repo string, tags []string) (bool, error)) error {
	if err := m.Catalog.Sync(ctx); err != nil {
		return err
	}
	all, err := m.loadUpstreams()
	if err != nil {
		return err
	}
	plans, err := m.syncPlans()
	if err != nil {
		return err
	}
	var synced []oci.Pattern
	for _, p := range plans {
		repos, err := oci.ParsePattern(p.Repo)
		if err != nil {
			return err
		}
		synced = append(synced, repos)
	}
	byRepo := map[string]map[digest.Digest]*kept{}
	err = m.Catalog.Images(ctx, func(repo string) bool {
		u, parts := all.Lookup(repo), oci.Components(repo)
		return u != nil && u.IsOnline() && was.Match(parts) &&
			!slices.ContainsFunc(synced, func(p oci.Pattern) bool { return p.Match(parts) })
	}, func(repo string, d digest.Digest, tags []string) bool {
		if byRepo[repo] == nil {
			byRepo[repo] = map[digest.Digest]*kept{}
		}
		byRepo[repo][d] = &kept{tags: tags}
		return ctx.Err() == nil
	})
	for repo, images := range byRepo {
		if failed := m.releaseIn(ctx, repo, images, held); failed != nil {
			err = errors.Join(err, fmt.Errorf("%s: %w", repo, failed))
		}
	}
	return errors.Join(err, ctx.Err())
}

// releaseIn does it for one repository, of which these are all images.
func (m *Mirror) releaseIn(ctx context.Context, repo string, images map[digest.Digest]*kept, held func(repo string, tags []string) (bool, error)) (err error) {
	u, name, err := m.upstreamFor(repo)
	if err != nil {
		return nil // the settings leave it out by now, so that it could not be had again
	}
	for d, one := range images {
		if one.Manifest, _, err = m.read(ctx, repo, d); err != nil {
			return err
		}
		if one.stays, err = held(repo, one.tags); err != nil {
			return err
		}
	}
	for _, one := range images {
		if !one.stays {
			there, err := m.hasAll(ctx, u, repo, name, one.Blobs)
			if err != nil {
				return err
			}
			one.stays = !there
		}
	}
	needed := stay(images)
	for _, one := range images {
		for _, b := range one.Blobs {
			if _, err := m.Catalog.BlobHere(repo, b.Digest); err != nil || needed[b.Digest] {
				continue
			}
			if again, err := held(repo, one.tags); err != nil || again { // it was pinned just now
				return err
			}
			if _, err := m.Catalog.UnlinkBlob(ctx, repo, b.Digest); err != nil && !errors.Is(err, oci.ErrBlobUnknown) {
				return err
			}
		}
	}
	return nil
}

// stay marks what belongs to images that stay, and returns the blobs that these need.
func stay(images map[digest.Digest]*kept) map[digest.Digest]bool {
	for more := true; more; {
		more = false
		for _, one := range images {
			if s := one.Subject; !one.stays && s != nil && images[s.Digest] != nil && images[s.Digest].stays {
				one.stays, more = true, true
			}
			for _, c := range one.Children {
				if child := images[c.Digest]; one.stays && child != nil && !child.stays {
					child.stays, more = true, true
				}
			}
		}
	}
	needed := map[digest.Digest]bool{}
	for _, one := range images {
		for _, b := range one.Blobs {
			needed[b.Digest] = needed[b.Digest] || one.stays
		}
	}
	return needed
}

// hasAll reports whether the upstream has all of these blobs that have a link here.
func (m *Mirror) hasAll(ctx context.Context, u *upstreamConfig, repo, name string, blobs []oci.Descriptor) (bool, error) {
	for _, b := range blobs {
		if _, err := m.Catalog.BlobHere(repo, b.Digest); err != nil {
			continue // nothing is to be released
		}
		_, err := m.askCoordinator(ctx, u, question{Repo: repo, Name: name, Reference: b.Digest.String(), Blob: true, Cause: CauseKeep})
		if errors.Is(err, oci.ErrBlobUnknown) || errors.Is(err, oci.ErrNameUnknown) {
			return false, nil
		}
		if err != nil {
			return false, err
		}
	}
	return true, nil
}
