package node

import (
	"context"
	"time"

	"github.com/flotilla-registry/flotilla/node/internal/logbook"
)

const logbookExpiryInterval = 6 * time.Hour

func (n *Node) logbookFeature() feature {
	return feature{
		name: "logbooks",
		jobs: []job{
			{
				name:     "store the logbooks of sites",
				interval: n.cfg.timing().housekeepingInterval,
				run:      func(ctx context.Context) { n.logbooks.Flush(ctx) },
			},
			{
				name:       "expire the logbooks of removed sites",
				interval:   logbookExpiryInterval,
				leaderOnly: true,
				run:        func(ctx context.Context) { n.logbooks.Expire(ctx) },
			},
		},
	}
}

// openLogbooks returns the component that keeps the logbooks of this mesh's sites.
func (n *Node) openLogbooks() *logbook.Archive {
	return logbook.NewArchive(logbook.Config{
		Catalog:     n.catalog,
		SelectSites: n.fleet.SelectLogbookSites,
		Log:         n.log,
		Interval:    n.cfg.timing().logbookInterval,
	})
}
