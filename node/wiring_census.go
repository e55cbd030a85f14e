package node

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/node/internal/broken"
	"github.com/flotilla-registry/flotilla/node/internal/census"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

func (n *Node) censusFeature() feature {
	return feature{
		name: "census",
		peerRoutes: func(mux *http.ServeMux) {
			mux.Handle("POST "+census.Path, n.census.Handler(writePeerError))
		},
		warnings: []health.Source{health.FromQuery(health.ImagesBroken, func(ctx context.Context) []string {
			if problem := n.newBrokenImageService().Problem(ctx); problem != "" {
				return []string{problem}
			}
			return nil
		})},
	}
}

// censusConfig connects package census to the other components, which must all be open.
func (n *Node) censusConfig() census.Config {
	return census.Config{
		ID:        n.id(),
		Catalog:   n.catalog,
		Blobs:     n.blobs,
		Members:   n.members,
		Bucket:    n.bucket,
		Client:    n.memberClient,
		IsReady:   func() bool { return n.catalog.Ready() == nil },
		HasLeader: func() bool { return n.catalog.Status().Leader != "" },
		OnLoss:    n.onBlobsLost,
		Log:       n.log,
	}
}

// reportIfMissing wraps a search for a copy of a linked blob, so that the census hears of each that fails.
func (n *Node) reportIfMissing(search func(context.Context, digest.Digest) bool) func(context.Context, digest.Digest) bool {
	return func(ctx context.Context, d digest.Digest) bool {
		hasCopy := search(ctx, d)
		if !hasCopy {
			n.census.OnDamaged(d)
		}
		return hasCopy
	}
}

// findLostBlobs returns those of ds that the status calls lost.
func (n *Node) findLostBlobs(ctx context.Context, ds []digest.Digest) (map[digest.Digest]bool, error) {
	found, err := n.census.Check(ctx, ds)
	if err != nil {
		return nil, err
	}
	lost := map[digest.Digest]bool{}
	for d, availability := range found {
		if availability == census.Lost {
			lost[d] = true
		}
	}
	return lost, nil
}

// onBlobsLost tells the syncs and the site list that blobs have no live copy, so that they stop calling their
// images complete, and fetch them again. nil stands for all blobs.
func (n *Node) onBlobsLost(ctx context.Context, ds []digest.Digest) error {
	const maxReposPerBlob = 1000
	repos := map[string]bool{}
	isTruncated := ds == nil
	for _, d := range ds {
		linking, err := n.catalog.Linking(d, "", maxReposPerBlob)
		if err != nil {
			return err
		}
		for _, repo := range linking {
			repos[repo] = true
		}
		isTruncated = isTruncated || len(linking) == maxReposPerBlob || len(linking) == 0 // a large manifest has no links
	}
	var affected []string
	if !isTruncated {
		affected = slices.Sorted(maps.Keys(repos))
	}
	return errors.Join(n.siteLists.OnLoss(ctx, affected), n.mirror.OnLoss(ctx, affected))
}

// newBrokenImageService connects package broken to the other components. They must be open.
func (n *Node) newBrokenImageService() *broken.Service {
	return &broken.Service{
		IsBlocked:    func(repo string, d digest.Digest) bool { return n.blocks.CheckManifest(repo, d) != nil },
		Catalog:      n.catalog,
		Settings:     api.Settings(n.catalog),
		Bucket:       n.bucket,
		CheckBlobs:   n.census.Check,
		ReadManifest: n.readManifestBlob,
		IsMirrored: func(repo string) bool {
			_, isMirrored := n.mirror.Resolve("", repo)
			return isMirrored
		},
		IsImmutable: n.auth.Immutable,
		IsListed:    n.siteLedger.HasTag,
		CheckMirrored: func(ctx context.Context, repo string, d digest.Digest) error {
			return mirror.CheckPullable(ctx, n.mirror, repo, d)
		},
		CheckRequirements: n.verifier.PreviewTag,
		PlanUndelete:      n.newDeleter().PlanUndelete,
		ListLostBlocks:    n.blocks.ListLostBlocks,
		IsPinned:          n.protection.IsFollowedByPin,
		ListSitePins: func() ([]recall.SitePin, error) {
			blocks, err := n.blocks.LoadSet()
			if err != nil {
				return nil, err
			}
			return offer.LoadForRecalls(api.Settings(n.catalog), blocks)
		},
	}
}
