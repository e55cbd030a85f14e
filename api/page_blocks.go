package api

import (
	"net/http"

	"github.com/flotilla-registry/flotilla/api/web"
)

// serveBlocksPage handles GET /blocks.
func (s *server) serveBlocksPage(w http.ResponseWriter, r *http.Request) error {
	list, err := s.Admin.Blocks.ListBlocks(r.Context())
	if err != nil {
		return err
	}
	const maxSites = 100
	view := web.Blocks{Frame: s.newPageFrame(r, "Blocked images"), BlockList: list, MoreSites: max(0, len(list.Unconfirmed)-maxSites)}
	view.Unconfirmed = list.Unconfirmed[:len(list.Unconfirmed)-view.MoreSites]
	view.MoreAwaiting = max(0, len(list.AwaitingReplacement)-maxSites)
	view.AwaitingReplacement = list.AwaitingReplacement[:len(list.AwaitingReplacement)-view.MoreAwaiting]
	view.Here = "/blocks"
	view.Every = siteRefreshSeconds
	return s.pages.Write(w, http.StatusOK, view)
}
