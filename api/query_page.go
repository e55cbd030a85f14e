package api

import (
	"errors"
	"net/http"
	"strconv"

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
