package node

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// blockRevisionPath is the peer route at which members of version 0.4 ask for auth.Authority.BlockRevision.
const blockRevisionPath = "/node/blocked-names"

func (n *Node) blocksFeature() feature {
	return feature{
		name: "blocks",
		metrics: func(out scrape) {
			out.gauge("blocks", "Blocks of images that are in force in this mesh.", float64(n.blocks.CountBlocks()))
			out.gauge("block_unconfirmed_sites", "Sites that have not confirmed all blocks. Every node counts all sites.", float64(n.blocks.CountUnconfirmed()))
			out.count("blocked_pulls_total", "Requests for a blocked manifest that this node refused.", float64(n.blocks.CountRefusedPulls()))
		},
		// Without this job, a member that goes down long after a withdrawal might never have been asked about it.
		jobs: []job{{name: "confirm withdrawals", interval: n.cfg.timing().housekeepingInterval, run: func(ctx context.Context) {
			n.confirmations.ListUnconfirmed(ctx, max(n.blocks.Revision(), n.auth.WithdrawalRevision()))
		}}, {name: "relay blocks", interval: n.cfg.timing().housekeepingInterval, leaderOnly: true, run: func(ctx context.Context) {
			n.blocks.RelayBlocks(ctx) // after a failed write, an upgrade, or the first site
		}}},
		peerRoutes: func(mux *http.ServeMux) {
			mux.HandleFunc("GET "+blockRevisionPath, func(w http.ResponseWriter, _ *http.Request) {
				_ = json.NewEncoder(w).Encode(n.auth.BlockRevision())
			})
		},
		warnings: []health.Source{
			health.FromQuery(health.Blocks, func(ctx context.Context) []string {
				return append(n.blocks.Warnings(), n.blocks.MemberWarnings(ctx)...)
			}),
			health.FromLines(health.BlockedTags, n.blocks.TagWarnings),
			health.FromQuery(health.BlockedNames, func(ctx context.Context) []string {
				return describeUnconfirmedNames(n.confirmations.ListUnconfirmed(ctx, n.auth.WithdrawalRevision()))
			}),
		},
	}
}

func describeUnconfirmedNames(members []string) []string {
	if len(members) == 0 {
		return nil
	}
	const text = "members that have not confirmed the newest blocked name or removed account, and may still let it pull: "
	return []string{text + health.AbbreviateNames(members)}
}

func newConfirmations(n *Node) *block.Confirmations {
	return &block.Confirmations{
		ListOthers: func() ([]metadata.Member, []string) {
			return slices.DeleteFunc(slices.Clone(n.catalog.Members()), func(m metadata.Member) bool { return m.ID == n.id() }), n.members.Alive()
		},
		HasApplied: n.catalog.HasApplied,
	}
}

func (n *Node) openBlocks() *block.Service {
	return block.New(block.Config{
		Members:          n.confirmations,
		ReceivedRevision: n.siteLedger.Revision,

		Catalog:      n.catalog,
		Settings:     api.Settings(n.catalog),
		ReadManifest: n.readManifestBlob,
		Fleet:        n.fleet,
		ListReceived: n.siteLedger.ListBlocks,
		ListRunning: func(ctx context.Context) ([]admin.RunningImageStatus, block.UnknownRuns) {
			return n.machines.ListBlocked(ctx)
		},
		ListFollowedRepos: n.siteLedger.FollowedRepositories,
		FindRollbacks: func(ctx context.Context, change *admin.BlockChange) error {
			if err := n.newBrokenImageService().FindRollbacks(ctx, change); err != nil {
				return err
			}
			return n.fleet.FindFallbacks(ctx, change)
		},
		DescribeLiftedRecall: func(lifted admin.Block) []string { return n.newBrokenImageService().DescribeLiftedRecall(lifted) },

		Now: time.Now,
		Log: n.log,
	})
}

// chooseMirroredImage implements mirror.Config.ChooseImage. It runs for every pull of a mirrored tag.
func (n *Node) chooseMirroredImage(repo, tag string, atUpstream digest.Digest) digest.Digest {
	if n.blocks.CountBlocks() == 0 {
		return atUpstream
	}
	var moves []metadata.TagMove
	err := n.catalog.ViewTags(func(view *metadata.TagView) (err error) {
		moves, err = view.RecentTagMoves(repo, tag)
		return err
	})
	if err != nil {
		n.log.Debug("cannot tell whether a mirrored tag was recalled", "repository", repo, "tag", tag, "error", err)
	}
	return recall.ChooseMirroredImage(moves, atUpstream, func(d digest.Digest) bool { return n.blocks.CheckManifest(repo, d) != nil })
}
