package api

import (
	"context"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/web"
)

// layOutLogbook returns the past of a site for its page, which is still useful if that cannot be read.
func layOutLogbook(ctx context.Context, logbooks Logbooks, site admin.SiteDetails) web.Logbook {
	log, err := logbooks.ReadLog(ctx, site.Name)
	if err != nil {
		return web.Logbook{Problem: toClientError(err).Message}
	}
	return web.NewLogbook(log, site.Settings, time.Now())
}
