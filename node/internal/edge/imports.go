package edge

import (
	"context"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// RecordImport enters images as dropped, unless a tag has or awaits them. An import calls it before it
// stores their manifests, so that pruning finds them if their list is never applied. It reads only the ledger,
// so it needs no Sync: on a stale replica, its write conflicts and is repeated.
func (a *Applier) RecordImport(ctx context.Context, images []sitelist.Image) error {
	return a.cfg.Ledger.updateCaughtUp(ctx, func(l *ledger) error {
		for _, image := range images {
			if t := l.Tags[image.Name().String()]; t == nil || t.Current.Digest != image.Digest {
				l.dropImage(image.Repo, image.Digest, a.cfg.Now())
			}
		}
		return nil
	})
}

// MakeRoomForImport is MakeRoom for an import that has placed no blob yet. It spares the import's images.
// With mustSuffice, it deletes no image unless that frees all the bytes.
func (a *Applier) MakeRoomForImport(ctx context.Context, bytes int64, images []sitelist.Image, mustSuffice bool) error {
	opts := roomOptions{mayDeletePrevious: true, spared: map[imageRef]bool{}, mustSuffice: mustSuffice}
	for _, image := range images {
		opts.spared[imageRef{image.Repo, image.Digest}] = true
	}
	_, err := a.makeRoom(ctx, bytes, opts)
	return err
}
