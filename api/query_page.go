package api

import (
	"errors"
	"net/http"
	"strconv"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// parsePageParams parses the query parameters n and last. Without n, package metadata chooses the
// page size.
func parsePageParams(r *http.Request, checkLast func(last string) error) (metadata.Page, error) {
	q := r.URL.Query()
	p := metadata.Page{Last: q.Get("last"), N: -1}
	if p.Last != "" {
		if err := checkLast(p.Last); err != nil {
			return p, err
		}
	}
	if n := q.Get("n"); n != "" {
		v, err := strconv.ParseUint(n, 10, 31)
		if err != nil && !errors.Is(err, strconv.ErrRange) { // ParseUint clamps a number that is too large
			return p, oci.ErrUnsupported.Because("n=%.32q must be a number, 0 or more", n)
		}
		p.N = int(v)
	}
	return p, nil
}

// parseLastTag reads the parameters last and set: the name and time of the tag that ended the previous page.
func parseLastTag(r *http.Request) (tag metadata.TagDetails, _ error) {
	q := r.URL.Query()
	if q.Get("last") == "" {
		return tag, nil
	}

	nanoseconds, err := strconv.ParseInt(q.Get("set"), 10, 64)
	if err != nil {
		return tag, oci.ErrUnsupported.Because("set must be a time in nanoseconds")
	}

	tag.Name = q.Get("last")
	if nanoseconds != 0 { // a tag from before the history has no time
		tag.Set = time.Unix(0, nanoseconds)
	}
	return tag, nil
}
