package auth

import (
	"errors"
	"net/http"
	"net/netip"
	"strconv"
	"strings"
)

// v2TokenPath is the token endpoint that challenges name, because a proxy may pass only the registry API.
// Nodes also serve it at /token.
const v2TokenPath = "/v2/token"

// serviceName is the service parameter of challenges. It is the same in every mesh, because tokens
// are bound to a mesh by its ID.
const serviceName = "flotilla"

// basicChallenge asks for a name and password. It is used where a Bearer challenge is not possible.
const basicChallenge = `Basic realm="flotilla", charset="UTF-8"`

// Challenge returns the WWW-Authenticate header for a request that was refused with the error why.
// It tells the client where to get a token for the scopes (the distribution project's "Token
// Authentication Specification"), and what was wrong with the token that it sent (RFC 6750, section
// 3.1). Scopes with an invalid repository name are omitted.
//
// The realm is that of the external token server if one decides for r, and is otherwise based on Origin.
// If the request's Host is invalid, the result is then a Basic challenge without a URL.
func (a *Authority) Challenge(r *http.Request, why error, scopes ...Scope) string {
	if challenge, ok := a.tokenServerChallenge(r, why, scopes); ok {
		return challenge
	}
	origin, _ := a.Origin(r)
	if origin == "" {
		return basicChallenge
	}
	return formatBearerChallenge(origin+v2TokenPath, a.serviceFor(r), scopes) + bearerErrorParam(r, why)
}

// formatBearerChallenge requires a realm and a service that need no escapes.
func formatBearerChallenge(realm, service string, scopes []Scope) string {
	var texts []string
	for _, s := range scopes {
		if text := s.String(); text != "" {
			texts = append(texts, text)
		}
	}
	out := `Bearer realm="` + realm + `",service="` + service + `"`
	if len(texts) > 0 {
		out += `,scope="` + strings.Join(texts, " ") + `"`
	}
	return out
}

// errInsufficientScope is the cause of an ErrUnauthorized that a valid token with a wider scope
// would resolve.
var errInsufficientScope = errors.New("the credentials do not cover this request")

// bearerErrorParam returns the error parameter of a Bearer challenge, or "" if r has no bearer
// token.
func bearerErrorParam(r *http.Request, cause error) string {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	switch {
	case !strings.EqualFold(scheme, "Bearer"), token == certificateToken:
		return ""
	case errors.Is(cause, errInsufficientScope):
		return `,error="insufficient_scope"`
	case cause == errWorkloadExpired: // the token endpoint may not have told the client, and a HEAD gets no body
		return `,error="invalid_token",error_description="` + errWorkloadExpired.Message + `"`
	}
	return `,error="invalid_token"`
}

// isValidHost reports whether text is a host name, an IPv4 address or a bracketed IPv6 address, with
// an optional port (RFC 3986, section 3.2.2). A valid host has no characters that are special in a
// URL or header.
func isValidHost(text string) bool {
	host := text
	if i := strings.LastIndexByte(text, ':'); i >= 0 && !strings.HasSuffix(text, "]") {
		host = text[:i]
		if port, err := strconv.ParseUint(text[i+1:], 10, 16); err != nil || port == 0 {
			return false
		}
	}
	if v6, ok := strings.CutPrefix(host, "["); ok {
		addr, err := netip.ParseAddr(strings.TrimSuffix(v6, "]"))
		return err == nil && addr.Is6() && addr.Zone() == "" && strings.HasSuffix(v6, "]")
	}
	if host == "" || len(host) > 253 || host[0] == '.' || host[0] == '-' || strings.Contains(host, "..") {
		return false
	}
	return !strings.ContainsFunc(host, func(r rune) bool {
		return !isNameRune(r) && (r < 'A' || r > 'Z')
	})
}
