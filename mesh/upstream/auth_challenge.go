package upstream

import (
	"net/http"
	"strings"
)

// challenge is one authentication challenge of a WWW-Authenticate header.
type challenge struct {
	scheme  string // in lower case, such as "basic" or "bearer"
	realm   string // URL of the token server
	service string
	scope   string // such as repository:NAME:pull; several are separated by spaces
}

// metadataAction is the permission to list tags at Azure Container Registry. It is the only action
// besides pull that a challenge can make the client request.
const metadataAction = "metadata_read"

// firstRepository returns the first repository in the challenge's scope, and its actions.
func (c challenge) firstRepository() (name string, actions []string) {
	for scope := range strings.FieldsSeq(c.scope) {
		if rest, ok := strings.CutPrefix(scope, "repository:"); ok {
			name, list, _ := strings.Cut(rest, ":")
			return name, strings.Split(list, ",")
		}
	}
	return "", nil
}

// selectChallenge returns the first Bearer challenge that names a token server, or else a Basic
// challenge. Other schemes, such as Negotiate, are ignored.
func selectChallenge(h http.Header) (challenge, bool) {
	var basic challenge
	for _, value := range h.Values("WWW-Authenticate") {
		for _, c := range parseChallenges(value) {
			switch {
			case c.scheme == "bearer" && c.realm != "":
				return c, true
			case c.scheme == "basic":
				basic = challenge{scheme: "basic"}
			}
		}
	}
	return basic, basic.scheme != ""
}

// FindTokenServer returns where the headers of a response send a client to log in. realm is "" if they ask for Basic
// authentication, and ok is false if they ask for neither.
func FindTokenServer(h http.Header) (realm, service string, ok bool) {
	c, ok := selectChallenge(h)
	return c.realm, c.service, ok
}

// parseChallenges parses a WWW-Authenticate header (RFC 9110, section 11.6.1), in which commas
// separate both parameters and challenges. It skips malformed parts instead of failing.
func parseChallenges(s string) []challenge {
	var all []challenge
	for s != "" {
		s = strings.TrimLeft(s, " \t,")
		name, rest := cutToken(s)
		if name == "" {
			s = s[min(1, len(s)):]
			continue
		}
		after := strings.TrimLeft(rest, " \t")
		if !strings.HasPrefix(after, "=") { // a name without "=" starts a new challenge
			all = append(all, challenge{scheme: strings.ToLower(name)})
			s = rest
			continue
		}
		var value string
		value, s = cutValue(strings.TrimLeft(after[1:], " \t"))
		if len(all) == 0 {
			continue
		}
		switch c := &all[len(all)-1]; strings.ToLower(name) {
		case "realm":
			c.realm = value
		case "service":
			c.service = value
		case "scope":
			c.scope = value
		}
	}
	return all
}

// cutToken splits s after its leading scheme or parameter name.
func cutToken(s string) (token, rest string) {
	i := strings.IndexAny(s, " \t,=\"")
	if i < 0 {
		i = len(s)
	}
	return s[:i], s[i:]
}

// cutValue splits s after its leading parameter value, and unquotes that value.
func cutValue(s string) (value, rest string) {
	if !strings.HasPrefix(s, `"`) {
		i := strings.IndexAny(s, " \t,")
		if i < 0 {
			i = len(s)
		}
		return s[:i], s[i:]
	}
	var b strings.Builder
	for i := 1; i < len(s); i++ {
		switch {
		case s[i] == '"':
			return b.String(), s[i+1:]
		case s[i] == '\\' && i+1 < len(s):
			i++
		}
		b.WriteByte(s[i])
	}
	return b.String(), ""
}
