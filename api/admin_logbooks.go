package api

import (
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// largeLogbookUpload is more bytes than the entries of a day usually have.
const largeLogbookUpload = 4 << 10

// putSiteLogbook handles PUT of sitelist.LogbookPath.
func (s *server) putSiteLogbook(w http.ResponseWriter, r *http.Request, site string) error {
	var upload sitelist.LogbookUpload
	if err := decodeJSONBodyUpTo(r, sitelist.MaxLogbookBytes, &upload); err != nil {
		return err
	}
	if err := s.Auth.Enter(requestStateFrom(r).principal); err != nil { // the body may have taken a while
		return s.addAuthChallenge(w, r, err)
	}
	if err := s.Admin.Logbooks.QueueEntries(site, upload.Entries); err != nil {
		return err
	}

	// The buffers of TLS and HTTP/2 grow for a large body and never shrink, and a site keeps its connection for days.
	if len(upload.Entries) > largeLogbookUpload {
		w.Header().Set("Connection", "close")
	}
	writeBareNoContent(w)
	return nil
}

// sumSiteUsage handles GET /flotilla/v1/site-usage?site=&label=&month=&after=.
func (s *server) sumSiteUsage(r *http.Request) (any, error) {
	values := r.URL.Query()
	query := admin.UsageQuery{SiteSelector: parseSiteSelector(r), Month: values.Get("month"), After: values.Get("after")}
	return s.Admin.Logbooks.SumUsage(r.Context(), query)
}

// getSiteLog handles GET /flotilla/v1/site-log?site=.
func (s *server) getSiteLog(r *http.Request) (any, error) {
	return s.Admin.Logbooks.ReadLog(r.Context(), r.URL.Query().Get("site"))
}

// locateImageAtTime handles GET /flotilla/v1/site-history?repo=&ref=&at=&site=&label=&after=.
func (s *server) locateImageAtTime(r *http.Request) (any, error) {
	values := r.URL.Query()
	at, err := time.Parse(time.RFC3339, values.Get("at"))
	if year := at.UTC().Year(); err != nil || year < 1 || year > 9999 { // JSON cannot encode such a time
		return nil, oci.ErrUnsupported.Because("at must be a time such as 2027-03-14T09:30:00Z")
	}

	return s.Admin.Logbooks.LocateImageAt(r.Context(), admin.ImageAtTimeQuery{
		SiteSelector: parseSiteSelector(r),
		Repository:   values.Get("repo"),
		Reference:    values.Get("ref"),
		Time:         at,
		After:        values.Get("after"),
	})
}
