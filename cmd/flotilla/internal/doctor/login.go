package doctor

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
)

const publicURLRemedy = "start the nodes with --public-url %s, and let a proxy pass on the headers Host and X-Forwarded-Proto"

// session is the result of a login. The zero value is an anonymous client.
type session struct {
	login
	token func() (string, error) // if not nil, takes precedence over the password
}

func (s session) authorize(req *http.Request) *http.Request {
	if s.token != nil {
		token, _ := s.token() // only an operator token can fail, and that is not for the registry API
		req.Header.Set("Authorization", "Bearer "+token)
	} else if s.account != "" {
		req.SetBasicAuth(s.account, s.password)
	}
	return req
}

// listAdminSessions returns the credentials for the admin API, the most powerful first.
func (d *doctor) listAdminSessions() (all []session) {
	if d.operatorToken != nil {
		all = append(all, session{token: d.operatorToken})
	}
	if d.ownLogin != nil && d.maySendCredentials(&d.server) {
		all = append(all, session{login: *d.ownLogin})
	}
	if d.session.password != "" { // a token has only the rights of its scope
		return append(all, session{login: d.session.login})
	}
	return append(all, d.session)
}

// isRefusal reports whether other credentials may succeed.
func isRefusal(err error) bool {
	status := client.StatusCode(err)
	return status == http.StatusUnauthorized || status == http.StatusForbidden || errors.As(err, new(*client.TokenError))
}

// challenge is a parsed WWW-Authenticate header.
type challenge struct {
	realm   *url.URL // nil for Basic
	service string
}

// parseChallenge reports false unless header asks for Basic, or for Bearer with a URL.
func parseChallenge(header string) (c challenge, ok bool) {
	realm, service, ok := upstream.FindTokenServer(http.Header{"Www-Authenticate": {header}})
	if realm == "" {
		return c, ok
	}
	c.realm, _ = url.Parse(realm)
	c.service = service
	return c, c.realm != nil && c.realm.Host != "" && (c.realm.Scheme == "https" || c.realm.Scheme == "http")
}

// checkLogin tries every saved login, and keeps the first that works for the later checks.
func (d *doctor) checkLogin(ctx context.Context) []finding {
	if d.ping.StatusCode == http.StatusOK {
		return one(passed("the registry asks for none"))
	}
	if d.ping.StatusCode != http.StatusUnauthorized {
		return one(fault("unavailable", "the registry answers %s", d.ping.describe()).withRemedy("try again, or use another node"))
	}
	header := d.ping.Header.Get("WWW-Authenticate")
	c, ok := parseChallenge(header)
	switch {
	case !ok && header != "":
		return one(fault("header-removed", "the header WWW-Authenticate names no valid URL for the login: %.300s", header).
			withRemedy("let the proxy pass on this header unchanged"))
	case !ok:
		return one(fault("header-removed", "the registry asks for a login, but no valid header WWW-Authenticate says how").withRemedy("let the proxy pass on this header"))
	case c.realm != nil && c.realm.Scheme == "http" && d.server.Scheme == "https":
		return one(fault("realm", "clients are sent to %s to log in, without TLS", displayURL(c.realm)).withRemedy(publicURLRemedy, d.origin()))
	}
	logins, found := d.findLogins(ctx)
	if d.ownLogin != nil {
		if len(logins) == 0 {
			found = append(found, finding{Result: resultNote, Cause: "login-missing", Message: "docker and podman have no login of this user for " + d.registryHost}.
				withRemedy("run docker login %s", d.registryHost))
		}
		logins = append(logins, *d.ownLogin)
	}
	if len(logins) > 0 && (!d.maySendCredentials(&d.server) || (c.realm != nil && !d.maySendCredentials(c.realm))) {
		return append(found, unknown("%s is not sent over plain HTTP without --plaintext", logins[0]))
	}
	if len(logins) == 0 {
		logins = []login{{}}
	}
	for _, l := range logins {
		s, f := d.tryLogin(ctx, c, l)
		found = append(found, f)
		if f.Result == resultOK && d.session.program == "" {
			d.session = s
		} else if f.Cause == "realm" {
			break
		}
	}
	return found
}

func (d *doctor) origin() string { return d.server.Scheme + "://" + d.server.Host }

// tryLogin gets a token as a runtime does, and shows it to the registry. l is the zero value for an anonymous client.
func (d *doctor) tryLogin(ctx context.Context, c challenge, l login) (session, finding) {
	s := session{login: l}
	if l.accessToken != "" {
		s.token = func() (string, error) { return l.accessToken, nil }
	} else if c.realm != nil {
		resp, err := d.send(ctx, d.client, d.newTokenRequest(c, l))
		if err != nil {
			return s, fault("realm", "clients are sent to %s to log in, which fails: %v", displayURL(c.realm), err).withRemedy(publicURLRemedy, d.origin())
		}
		var answer struct {
			Token       string
			AccessToken string `json:"access_token"`
		}
		_ = json.Unmarshal(resp.body, &answer)
		token := cmp.Or(answer.Token, answer.AccessToken)
		switch isRefused := resp.StatusCode == http.StatusUnauthorized || (resp.StatusCode != http.StatusOK && resp.registryError() != ""); {
		case isRefused:
			return s, d.explainRefusal(ctx, l, resp)
		case token == "":
			return s, fault("realm", "clients are sent to %s to log in, which answers %s without a token", displayURL(c.realm), resp.describe()).
				withRemedy("let the proxy pass on that path too; if the host is wrong, "+publicURLRemedy, d.origin())
		}
		s.token = func() (string, error) { return token, nil }
	}
	isTokenNew := s.token != nil && l.accessToken == ""
	resp, err := d.send(ctx, d.client, s.authorize(d.newRequest(http.MethodGet, "/v2/")))
	switch {
	case err != nil:
		return s, fault("unavailable", "the registry stopped answering: %v", err).withRemedy("try again, or use another node")
	case resp.StatusCode == http.StatusUnauthorized && isTokenNew && !d.isAuthorizationRemoved(ctx):
		return s, fault("realm", "the registry refuses a new token from %s: %s", displayURL(c.realm), resp.describe()).
			withRemedy("check that this URL belongs to the same mesh or to its token server, and that their clocks agree")
	case resp.StatusCode != http.StatusOK:
		return s, d.explainRefusal(ctx, l, resp)
	case l.program == "":
		return s, passed("none is saved for %s, and the registry admits anonymous clients", d.registryHost)
	}
	return s, passed("%s works", l)
}

func (d *doctor) newTokenRequest(c challenge, l login) *http.Request {
	u := *c.realm
	params := u.Query()
	params.Set("service", c.service)
	if d.checksPush {
		params.Set("scope", "repository:"+d.repo+":pull,push")
	} else if d.repo != "" {
		params.Set("scope", "repository:"+d.repo+":pull")
	}
	if l.refreshToken == "" {
		u.RawQuery = params.Encode()
		return session{login: l}.authorize(&http.Request{Method: http.MethodGet, URL: &u, Header: http.Header{}})
	}
	params.Set("grant_type", "refresh_token")
	params.Set("refresh_token", l.refreshToken)
	params.Set("client_id", "flotilla-doctor")
	form := params.Encode()
	return &http.Request{
		Method: http.MethodPost, URL: &u, Header: http.Header{"Content-Type": {"application/x-www-form-urlencoded"}},
		Body: io.NopCloser(strings.NewReader(form)), ContentLength: int64(len(form)),
	}
}

func (d *doctor) explainRefusal(ctx context.Context, l login, resp response) finding {
	switch {
	case resp.StatusCode == http.StatusTooManyRequests:
		return fault("rate-limit", "the registry answers %s", resp.describe()).withRemedy("wait a minute; if all clients share the address of a proxy, start the nodes with --trusted-proxies")
	case resp.StatusCode >= http.StatusInternalServerError:
		return fault("unavailable", "the registry answers %s", resp.describe()).withRemedy("try again, or use another node")
	case d.isAuthorizationRemoved(ctx):
		return fault("header-removed", "a proxy removes the header Authorization, so no login reaches the node").withRemedy("let the proxy pass on this header")
	case l.program == "":
		return warning("login-missing", "the registry needs a login, and this user has saved none").withRemedy(loginRemedy, d.registryHost)
	case strings.HasSuffix(resp.registryError(), "the account has expired"): // only a robot's refusal ends so
		return fault("login-refused", "%s is refused: %s", l, resp.describe()).
			withRemedy("ask an administrator to renew it with flotilla robot rotate %.80s, and run %s login %s with the new secret",
				cmp.Or(l.account, "NAME"), l.program, d.registryHost)
	case strings.HasSuffix(l.password, "\n"):
		return fault("login-refused", "%s is refused, and its password ends in a newline: %s", l, resp.describe()).
			withRemedy("run %s login %s again, or encode the login with printf %%s, because echo adds a newline", l.program, d.registryHost)
	}
	return fault("login-refused", "%s is refused: %s", l, resp.describe()).withRemedy("run %s login %s again", l.program, d.registryHost)
}

const loginRemedy = "run docker login %s as the user who pulls; sudo uses the logins of root, and Kubernetes those of imagePullSecrets"
