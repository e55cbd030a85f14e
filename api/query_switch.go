package api

import (
	"net/http"
	"slices"
	"strings"
)

// isSwitchOn reports whether the request turns a boolean query parameter on. Every value but a
// negative one does, also the empty one, because released clients send forms such as ?force and ?force=.
func isSwitchOn(r *http.Request, name string) bool {
	query := r.URL.Query()
	return query.Has(name) && !slices.Contains([]string{"false", "0", "no", "off"}, strings.ToLower(query.Get(name)))
}
