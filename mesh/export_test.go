package mesh

import (
	"context"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/node/disk"
)

// RecordFastLink stands in for a sample of the link to zone, whose result would depend on the load of the machine.
func (b *Blobs) RecordFastLink(zone string) {
	b.links.Speed(zone).RecordCapacity(link.LANRate, time.Now())
}

// AbandonDownload ends the download of d as if its readers had come a moment too late.
func (b *Blobs) AbandonDownload(d digest.Digest) bool { return b.downloads.Abandon(d) }

var _ disk.WriteObserver = observedBody{}

// MeshHealth returns the sum of all members' Health. At is that of the oldest pass, and Membership
// is "" if the passes saw different memberships. silent lists the members that are missing from the
// sum, because they have no figures or did not answer.
func (b *Blobs) MeshHealth(ctx context.Context) (sum Health, silent []string) {
	nodes := b.self.Members.Ring().Nodes()
	answers, _ := peer.Gather(ctx, nodes, b.peers.IsDown, statusTimeout, func(ctx context.Context, n ring.Node) (Health, error) {
		return b.HealthOf(ctx, n.ID)
	})
	reports := map[string]Report{}
	for _, a := range answers {
		reports[a.Member.ID] = Report{Health: a.Value}
	}
	total, silent := b.SumReports(ctx, reports)
	return total.Health, silent
}

// MeshTransfers returns the transfers to all members that answer.
func (b *Blobs) MeshTransfers(ctx context.Context) Transfers {
	return sumTransfers(b.collectTransfers(ctx, b.self.Members.Ring().Nodes()))
}
