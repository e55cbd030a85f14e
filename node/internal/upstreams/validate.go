package upstreams

import (
	"cmp"
	"net/url"
	"regexp"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// Limits on the settings of one upstream.
const (
	maxListLength   = 100 // of allow, deny and zones
	maxCASize       = 64 << 10
	maxPasswordSize = 16 << 10 // tokens of cloud providers are long
)

// hostPattern matches a host, with an optional port, that can be the first component of a repository.
var hostPattern = regexp.MustCompile(`^[a-z0-9]+(?:(?:\.|-+)[a-z0-9]+)*(?::[0-9]{1,5})?$`)

var helperPattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$`)

// Normalize returns the settings in the form in which they are stored, or ErrUnsupported.
func Normalize(u admin.Upstream) (admin.Upstream, error) {
	if u.TakenOver {
		u = withoutConnection(u)
	}
	u.Host = strings.ToLower(u.Host)
	if FolderOf(u.Host) == dockerHub {
		u.Host = dockerHub
	}
	u.CheckAfter = cmp.Or(u.CheckAfter, defaultCheckAfter)
	if err := validate(u); err != nil {
		return u, err
	}
	if u.CacheCopies == 1 { // the default has one stored form
		u.CacheCopies = 0
	}
	if err := normalizePrefix(&u); err != nil {
		return u, err
	}
	if err := normalizeClientCertificate(&u); err != nil || u.CA == "" {
		return u, err
	}
	ca, err := textfile.Certificates([]byte(u.CA)) // drops a private key, which flotilla get would print
	if err != nil {
		return u, oci.ErrUnsupported.Because("the ca of %s %v", u.Host, err)
	}
	u.CA = string(ca)
	return u, nil
}

func validate(u admin.Upstream) error {
	invalid := oci.ErrUnsupported.Because
	if u.Host == Wildcard {
		if u.URL == "" {
			return invalid("the upstream '*' needs the URL of the registry")
		}
	} else if strings.Contains(u.Host, "@") { // not quoted, because it may contain a password
		return invalid("the host must not contain a user or password: give these separately")
	} else if !hostPattern.MatchString(u.Host) || (!strings.ContainsAny(u.Host, ".:") && u.Host != "localhost") {
		return invalid("%.80q is not the host of a registry, such as docker.io or registry.example:5000", u.Host)
	}
	if at, err := url.Parse(u.URL); err != nil || (u.URL != "" && (at.Host == "" || (at.Scheme != "https" && at.Scheme != "http") || at.User != nil)) {
		return invalid("the URL must begin with https:// or http://, and contain no password")
	}
	switch {
	case strings.ContainsAny(u.URL, "?#"):
		return invalid("the URL must have no query and no fragment")
	case u.Helper != "" && !helperPattern.MatchString(u.Helper):
		return invalid("%.80q is not the name of a credential helper, such as ecr-login", u.Helper)
	case u.Helper != "" && (u.Username != "" || u.Password != ""):
		return invalid("give either a user or a credential helper")
	case u.Password != "" && u.Username == "":
		return invalid("a password without a user: add the username for %s", u.Host)
	case len(u.Username) > maxPasswordSize || len(u.Password) > maxPasswordSize || len(u.CA) > maxCASize:
		return invalid("the user, password or certificate authorities are too long")
	case u.CacheCopies < 0 || u.CacheCopies > maxCacheCopies:
		return invalid("cacheCopies is %d, but must be between 1 and %d", u.CacheCopies, maxCacheCopies)
	case u.CheckAfter < 0:
		return invalid("checkAfter is %s, but must not be negative", u.CheckAfter)
	case u.MinAge < 0:
		return invalid("minAge is %s, but must not be negative", u.MinAge)
	case len(u.Zones) > maxListLength:
		return invalid("more than %d zones", maxListLength)
	}
	_, _, err := parseFilters(u)
	return err
}

func parseFilters(u admin.Upstream) (allow, deny []oci.Pattern, err error) {
	if allow, err = parsePatterns("allow", u.Allow); err == nil {
		deny, err = parsePatterns("deny", u.Deny)
	}
	return allow, deny, err
}

func parsePatterns(field string, texts []string) ([]oci.Pattern, error) {
	if len(texts) > maxListLength {
		return nil, oci.ErrUnsupported.Because("%s: more than %d patterns", field, maxListLength)
	}
	var patterns []oci.Pattern
	for _, text := range texts {
		p, err := oci.ParsePattern(text)
		if err != nil {
			return nil, oci.ErrUnsupported.Because("%s %.80q: %v", field, text, err)
		}
		patterns = append(patterns, p)
	}
	return patterns, nil
}
