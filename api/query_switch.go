package api

import (
	"net/http"
	"net/url"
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

// splitQuery returns the parameters that the sender of a query may have meant. Unlike url.ParseQuery it keeps malformed
// ones, and also splits at a semicolon and at a second question mark. Use it for checks, and never to read a value.
func splitQuery(rawQuery string) url.Values {
	isSeparator := func(c rune) bool { return c == '&' || c == ';' || c == '?' }

	query := url.Values{}
	for pair := range strings.FieldsFuncSeq(rawQuery, isSeparator) {
		name, value, _ := strings.Cut(pair, "=")
		query.Add(unescapeIfValid(name), unescapeIfValid(value))
	}
	return query
}

func unescapeIfValid(text string) string {
	unescaped, err := url.QueryUnescape(text)
	if err != nil {
		return text
	}
	return unescaped
}
