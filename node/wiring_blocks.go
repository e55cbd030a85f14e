package node

import (
	"context"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

func (n *Node) blocksFeature() feature {
	return feature{
		name: "blocks",
		metrics: func(out scrape) {
			out.gauge("blocks", "Blocks of images that are in force in this mesh.", float64(n.blocks.CountBlocks()))
			out.gauge("block_unconfirmed_sites", "Sites that have not confirmed all blocks. Every node counts all sites.", float64(n.blocks.CountUnconfirmed()))
			out.count("blocked_pulls_total", "Requests for a blocked manifest that this node refused.", float64(n.blocks.CountRefusedPulls()))
		},
		warnings: []health.Source{health.FromLines(health.Blocks, n.blocks.Warnings)},
	}
}

func (n *Node) openBlocks() *block.Service {
	return block.New(block.Config{
		Catalog:      n.catalog,
		Settings:     api.Settings(n.catalog),
		ReadManifest: n.readManifestBlob,
		Fleet:        n.fleet,
		ListReceived: n.siteLedger.ListBlocks,
		FindRollbacks: func(ctx context.Context, change *admin.BlockChange) error {
			return n.newBrokenImageService().FindRollbacks(ctx, change)
		},
		FeatureLevel: func() uint32 { return api.MeshLevel(n.catalog) },
		Now:          time.Now,
		Log:          n.log,
	})
}

// chooseMirroredImage implements mirror.Config.ChooseImage. It runs for every pull of a mirrored tag.
func (n *Node) chooseMirroredImage(repo, tag string, atUpstream digest.Digest) digest.Digest {
	if n.blocks.CountBlocks() == 0 || api.MeshLevel(n.catalog) < metadata.LevelRecall {
		return atUpstream
	}
	var moves []metadata.TagMove
	err := n.catalog.ViewTags(func(view *metadata.TagView) (err error) {
		moves, err = view.TagMoves(repo, tag)
		return err
	})
	if err != nil {
		n.log.Debug("cannot tell whether a mirrored tag was recalled", "repository", repo, "tag", tag, "error", err)
	}
	return recall.ChooseMirroredImage(moves, atUpstream, func(d digest.Digest) bool { return n.blocks.CheckManifest(repo, d) != nil })
}
