package node

import (
	"context"
	"time"

	"github.com/flotilla-registry/flotilla/node/internal/edge"
)

// openSiteLists returns the applier of site lists, which every mesh has for bundles.
func (n *Node) openSiteLists() *edge.Applier {
	return edge.NewApplier(edge.ApplierConfig{
		Catalog:      n.catalog,
		Ledger:       n.siteLedger,
		Mesh:         n.mirror.MeshCopier(),
		ReadManifest: n.readManifest,
		Immutable:    func(repo, tag string) bool { return n.auth.Immutable(repo, tag) },
		Purge: func(ctx context.Context) int64 {
			freed, _ := n.purgeBlobsOnAllMembers(ctx) // the log names the members that failed
			return freed
		},
		Now: time.Now,
		Log: n.log,
	})
}
