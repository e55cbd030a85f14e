package auth

import (
	"net/http"
	"strings"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// ShowsCredentials reports whether r has an Authorization header, a client certificate, or a login
// form that this package has parsed.
func ShowsCredentials(r *http.Request) bool {
	return r.Header.Get("Authorization") != "" || len(r.PostForm) > 0 ||
		r.TLS != nil && len(r.TLS.VerifiedChains) > 0
}

// TriedName returns the unverified account name in r's credentials, for logging a refusal. It
// returns "" for an invalid name, which may be a password typed into the wrong field.
func TriedName(r *http.Request) string {
	name, password := r.PostForm.Get("username"), r.PostForm.Get("password")
	scheme, credentials, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if strings.EqualFold(scheme, "Basic") {
		name, password, _ = parseBasicCredentials(strings.Trim(credentials, " "))
	}
	if site, _, ok := sitelist.ParseCredentials(name, password); ok && sitelist.CheckName(site) == nil {
		return sitePrefix + site
	}
	if !isValidLoginName(name) {
		return ""
	}
	return name
}
