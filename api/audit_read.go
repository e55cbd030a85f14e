package api

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

const auditPagePath = "/audit"

// listAuditEntries handles GET /flotilla/v1/audit?account=&operation=&text=&since=&until=&n=&before=.
func (s *server) listAuditEntries(w http.ResponseWriter, r *http.Request) error {
	page, err := parsePageParams(r, func(string) error { return nil })
	if err != nil {
		return err
	}
	list, err := s.readAuditTrail(r, page.N)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, list)
}

// readAuditTrail returns up to n of the entries that the query of r selects.
func (s *server) readAuditTrail(r *http.Request, n int) (admin.AuditList, error) {
	list := admin.AuditList{Entries: []admin.AuditEntry{}}
	query, err := parseAuditQuery(r, n)
	if err != nil {
		return list, err
	}
	found, err := s.Catalog.AuditTrail(r.Context(), query)
	if err != nil {
		return list, err
	}
	for _, e := range found.Items {
		entry := admin.AuditEntry{Number: e.Number, Time: e.Time.UTC(), Account: e.Account, Operation: e.Operation}
		if err := json.Unmarshal(e.Details, &entry.AuditDetails); err != nil {
			return list, fmt.Errorf("decode audit entry %d: %w", e.Number, err)
		}
		list.Entries = append(list.Entries, entry)
	}
	if found.Freshness.Degraded {
		list.Warnings = append(list.Warnings, "this node cannot reach the leader, so the newest entries may be missing")
	}
	stats, err := s.Catalog.AuditStats()
	list.More = found.More
	list.Dropped = stats.Dropped
	return list, err
}

func parseAuditQuery(r *http.Request, n int) (q metadata.AuditQuery, err error) {
	query := r.URL.Query()
	param := func(name string) string { return strings.TrimSpace(query.Get(name)) }
	if q.Before, err = strconv.ParseUint(cmp.Or(param("before"), "0"), 10, 64); err != nil {
		return q, oci.ErrUnsupported.Because("before must be the number of an entry")
	}
	since, _, sinceErr := parseTimeOrDay(param("since"))
	_, until, untilErr := parseTimeOrDay(param("until"))
	if sinceErr != nil || untilErr != nil {
		return q, oci.ErrUnsupported.Because("since and until must be times such as 2026-12-18T17:00:00Z, or days such as 2026-12-18")
	}
	account := param("account")
	operation := param("operation")
	quoted, _ := json.Marshal(param("text")) // as the details spell it
	q.N, q.Match = n, func(e metadata.AuditEntry) bool {
		return (account == "" || strings.EqualFold(e.Account, account)) && (operation == "" || strings.EqualFold(e.Operation, operation)) &&
			!e.Time.Before(since) && (until.IsZero() || e.Time.Before(until)) && bytes.Contains(e.Details, quoted[1:len(quoted)-1])
	}
	return q, nil
}

// parseTimeOrDay returns the start and the end of a day in UTC, or a time as both. They are zero for an empty text.
func parseTimeOrDay(text string) (start, end time.Time, err error) {
	if text == "" {
		return start, end, nil
	}
	if start, err = time.Parse(time.DateOnly, text); err == nil {
		return start, start.AddDate(0, 0, 1), nil
	}
	start, err = time.Parse(time.RFC3339, text)
	return start, start, err
}
