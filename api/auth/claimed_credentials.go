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
		(r.TLS != nil && len(r.TLS.VerifiedChains) > 0)
}

// TriedName returns the unverified account name in r's credentials, for logging a refusal. It
// returns "" for an invalid name, which may be a password typed into the wrong field.
func TriedName(r *http.Request) string {
	name := r.PostForm.Get("username")
	password := r.PostForm.Get("password")
	if basicName, basicPassword, isBasic := readBasicCredentials(r); isBasic {
		name, password = basicName, basicPassword
	}
	if site, _, ok := sitelist.ParseCredentials(name, password); ok && sitelist.CheckName(site) == nil {
		return sitePrefix + site
	}
	if !isValidLoginName(name) {
		return ""
	}
	return name
}

// readBasicCredentials returns the unverified name and password in r's Authorization header. They are empty if
// the header is malformed.
func readBasicCredentials(r *http.Request) (name, password string, isBasic bool) {
	scheme, credentials, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	isBasic = strings.EqualFold(scheme, "Basic")
	if isBasic {
		name, password, _ = parseBasicCredentials(strings.Trim(credentials, " "))
	}
	return name, password, isBasic
}
