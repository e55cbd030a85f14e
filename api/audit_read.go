package api

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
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
	hasText := newTextMatcher(param("text"))
	q.N, q.Match = n, func(e metadata.AuditEntry) bool {
		return (account == "" || strings.EqualFold(e.Account, account)) && (operation == "" || strings.EqualFold(e.Operation, operation)) &&
			!e.Time.Before(since) && (until.IsZero() || e.Time.Before(until)) && hasText(e.Details)
	}
	return q, nil
}

// hyphenatedLetter matches where keep-untagged differs from keepUntagged.
var hyphenatedLetter = regexp.MustCompile(`-[a-z]`)

// newTextMatcher returns a search for text in the details of an entry, in any letter case. It also finds a setting
// by the name that commands have for it.
func newTextMatcher(text string) func(details []byte) bool {
	quoted, _ := json.Marshal(strings.ToLower(text)) // as the details spell it
	wanted := quoted[1 : len(quoted)-1]
	asField := hyphenatedLetter.ReplaceAllFunc(wanted, func(match []byte) []byte { return bytes.ToUpper(match[1:]) })

	return func(details []byte) bool {
		return bytes.Contains(details, asField) || bytes.Contains(bytes.ToLower(details), wanted)
	}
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
