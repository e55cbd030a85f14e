package api

import (
	"net/http"
	"strconv"
	"strings"

	"github.com/flotilla-registry/flotilla/api/web"
)

// serveAuditPage handles GET /audit, which has the parameters of listAuditEntries.
func (s *server) serveAuditPage(w http.ResponseWriter, r *http.Request) error {
	list, err := s.readAuditTrail(r, rowsPerPage)
	if err != nil {
		return err
	}
	query := r.URL.Query()
	field := func(name string) string { return truncateForLog(strings.TrimSpace(query.Get(name))) }
	view := web.Audit{Frame: s.newPageFrame(r, "Audit trail"), List: list, Filter: map[string]string{}}
	view.Here = auditPagePath
	for _, name := range []string{"account", "operation", "text", "since", "until"} {
		if value := field(name); value != "" {
			view.Filter[name] = value
		}
	}
	if list.More {
		query.Set("before", strconv.FormatUint(list.Entries[len(list.Entries)-1].Number, 10))
		view.Older = auditPagePath + "?" + query.Encode()
	}
	return s.pages.Write(w, http.StatusOK, view)
}
