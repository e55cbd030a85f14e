package bucket

import (
	"context"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/node/internal/cached"
)

// siteBlobsPause is the pause between two listings of the sites' blobs, as a multiple of a listing's duration.
const siteBlobsPause = 50

// blobSet is nil if it is not known.
type blobSet map[digest.Digest]bool

// isKeptForSites reports whether d keeps its homes, so that rollouts and recalls do not depend on the bucket. The answer
// may be outdated, except after ConfirmObjects. The first call waits for the set, because repair would otherwise begin
// to fetch the whole bucket after each start.
func (s *Service) isKeptForSites(t *target, d digest.Digest) bool {
	blobs := s.loadSiteBlobs(context.Background(), t, func(e cached.Entry[blobSet]) bool { return !e.Expiry.IsZero() })
	return blobs == nil || blobs[d]
}

// updateSiteBlobs makes the set cover the applied log. With mayLag, it leaves a recent one as it is.
func (s *Service) updateSiteBlobs(ctx context.Context, t *target, mayLag bool) (isKnown bool) {
	if len(t.Zones) == 0 {
		return true
	}
	applied := s.cfg.Catalog.Applied()
	isFresh := func(e cached.Entry[blobSet]) bool {
		isCurrent := e.Value != nil && e.Index >= applied
		return isCurrent || (mayLag && time.Now().Before(e.Expiry))
	}
	before, _ := t.siteBlobs.Peek()
	blobs := s.loadSiteBlobs(ctx, t, isFresh)
	if blobs != nil && !isFresh(before) {
		s.announceSiteBlobs(before.Value, blobs)
	}
	return blobs != nil
}

func (s *Service) loadSiteBlobs(ctx context.Context, t *target, isFresh func(cached.Entry[blobSet]) bool) blobSet {
	blobs, _ := t.siteBlobs.GetIf(ctx, isFresh, func() (cached.Entry[blobSet], error) { // it fails only if ctx ends
		began := time.Now()
		e := cached.Entry[blobSet]{Index: s.cfg.Catalog.Applied()}
		var err error
		if e.Value, err = s.listSiteBlobs(); err != nil {
			s.cfg.Log.Warn("the images for sites cannot be listed, so all blobs stay on the disks", "error", err)
		}
		e.Expiry = time.Now().Add(siteBlobsPause * time.Since(began))
		return e, nil
	})
	return blobs
}

func (s *Service) listSiteBlobs() (blobSet, error) {
	images, err := s.cfg.ListSiteImages()
	if err != nil {
		return nil, err
	}
	blobs := blobSet{}
	for image := range images {
		_, err := s.cfg.Catalog.Parts(image.Repository, image.Digest, func(ds []digest.Digest) error {
			for _, d := range ds {
				blobs[d] = true
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return blobs, nil
}

// announceSiteBlobs tells repair and the census of the saved blobs that have gained or lost their homes.
func (s *Service) announceSiteBlobs(before, after blobSet) {
	var changed []digest.Digest // stays nil, which stands for all blobs, if before is not known
	for _, blobs := range []blobSet{before, after} {
		for d := range blobs {
			if before != nil && before[d] != after[d] && s.Has(d) {
				changed = append(changed, d)
			}
		}
	}
	if before == nil || len(changed) > 0 {
		s.cfg.RecountBlobs(changed)
		s.wakeRepairAndEviction()
	}
}
