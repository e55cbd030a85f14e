package api

import (
	"context"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// Logbooks keeps what the sites of this mesh have served, run and downloaded. Its methods validate their arguments.
type Logbooks interface {
	// WantsEntries reports whether a site whose report names the entry last should send those that follow the entry after.
	WantsEntries(site, last string) (after string, isWanted bool)
	// QueueEntries takes the entries of an authenticated site, and stores them later.
	QueueEntries(site string, encoded []byte) error

	SumUsage(ctx context.Context, query admin.UsageQuery) (admin.UsageReport, error)
	ReadLog(ctx context.Context, site string) (admin.SiteLog, error)
	LocateImageAt(ctx context.Context, query admin.ImageAtTimeQuery) (admin.ImageAtTime, error)
}
