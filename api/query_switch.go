package api

import (
	"net/http"
	"slices"
	"strings"
)

// isSwitchOn reports whether the request turns a boolean query parameter on.
func isSwitchOn(r *http.Request, name string) bool {
	query := r.URL.Query()
	return query.Has(name) && isSwitchValueOn(query.Get(name))
}

// isSwitchValueOn reports whether a value turns a switch on. Every value but a negative one does, also the empty one,
// because clients send forms such as ?force and ?force=.
func isSwitchValueOn(value string) bool {
	return !slices.Contains([]string{"false", "0", "no", "off"}, strings.ToLower(value))
}

// isUnknownSwitchValue reports whether a value turns a switch on only because it is not negative, as "flase" does.
func isUnknownSwitchValue(value string) bool {
	return isSwitchValueOn(value) && !slices.Contains([]string{"", "true", "1", "yes", "on"}, strings.ToLower(value))
}
