package edge

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/cost"
)

// costSaveInterval is how often the cost of an update is stored while bytes arrive.
const costSaveInterval = 5 * time.Second

func (s *Site) newCostRecorder() *cost.Recorder {
	applier := s.cfg.Applier.cfg
	return cost.NewRecorder(cost.Config{
		Meter: s.cfg.Meter, Settings: s.cfg.Settings, Actor: actor, Peers: s.cfg.Peers, ListPeers: s.listPeers, Now: s.clock.now, Log: s.cfg.Log,
		NewLoader: func(repo string) oci.ManifestLoader {
			return metadata.NewLoader(applier.Catalog, repo, applier.ReadManifest)
		},
	})
}

// copyBlob copies a blob of the entry, and counts what it takes on the link.
func (c *entryCopy) copyBlob(ctx context.Context, b oci.Descriptor) error {
	download := func() error {
		if c.centre != nil && c.entry.isRecall() {
			return c.centre.CopyBlobForRecall(ctx, c.entry.Repo, b)
		}
		return c.copier.CopyBlob(ctx, c.entry.Repo, b)
	}
	if c.costs == nil {
		return download()
	}
	return c.costs.Track(ctx, c.list.Hash, c.entry.Image, b, download)
}

// finishUpdate ends the update whose cost is being recorded, unless a later pass will download more of it by itself.
func (p *pass) finishUpdate(ctx context.Context) {
	willContinue := slices.ContainsFunc(p.snapshot().Incomplete, func(tag IncompleteTag) bool {
		return tag.Reason.IsLimit() || (tag.Reason == sitelist.ReasonError && tag.MissingBytes > 0)
	})
	if p.costs != nil && !willContinue {
		p.costs.FinishUpdate(ctx, p.list.Hash)
	}
}

// buildCost returns the site's Cost, and an ID that changes with it.
func (f *follower) buildCost() (_ sitelist.Cost, id string) {
	summary := f.costs.Summarize()
	summary.Formats = f.cfg.DeltaFormats
	summary.MinWholeSize = f.findMinWholeSize()
	if view := f.cfg.Applier.cfg.Ledger.loadOrLast(); view != nil {
		summary.Kept = view.listKeptImages()
	}
	summary = summary.Trim()
	encoded, _ := json.Marshal(summary) // it has only plain fields
	return summary, digest.FromBytes(encoded).Encoded()[:8]
}

// findMinWholeSize returns sitelist.Cost.MinWholeSize.
func (f *follower) findMinWholeSize() int64 {
	if f.cfg.FindMinWholeSize == nil || f.IsMetered() || !f.centre.distance.isLocal() {
		return sitelist.NeverWhole
	}
	size, takesWhole := f.cfg.FindMinWholeSize()
	if !takesWhole {
		return sitelist.NeverWhole
	}
	return size
}

// listKeptImages returns sitelist.Cost.Kept: the previous image of each tag, and then the other complete ones, newest first.
func (l *ledger) listKeptImages() []string {
	previous := map[string]bool{}
	for _, t := range l.Tags {
		if t.Previous.Digest != "" {
			previous[sitelist.ReferrerID(t.Previous.Digest)] = true
		}
	}
	ids := slices.Sorted(maps.Keys(previous))
	for _, image := range slices.Backward(l.Dropped) {
		if image.WasServed || image.WasStaged {
			ids = append(ids, sitelist.ReferrerID(image.Digest))
		}
	}
	for _, image := range l.Broken {
		ids = slices.DeleteFunc(ids, func(id string) bool { return id == sitelist.ReferrerID(image.Digest) })
	}
	return ids
}
