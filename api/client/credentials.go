package client

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// addCredentials authenticates req with the operator token if one is configured, and otherwise with the
// account. If tokenOptional is set and the token is unavailable, it falls back to the account and returns the
// reason in skippedToken, to explain a later 401.
func (c *Client) addCredentials(req *http.Request, tokenOptional bool) (skippedToken, err error) {
	if c.config.Token != nil {
		skippedToken = c.addToken(req)
		if skippedToken == nil || !tokenOptional {
			return nil, skippedToken
		}
	}
	return skippedToken, c.addAccount(req)
}

// addToken sets the Authorization header to a new operator token, or returns a *TokenError.
func (c *Client) addToken(req *http.Request) error {
	if !c.maySendCredentials(req.URL) {
		return &TokenError{ErrPlaintext}
	}
	token, err := c.config.Token()
	if err != nil {
		return &TokenError{err}
	}
	req.Header.Set("Authorization", "Bearer "+token)
	return nil
}

// addAccount sets basic authentication from the configured account, unless the URL has userinfo,
// which net/http sends by itself. It returns ErrPlaintext if credentials must not be sent to the
// URL.
func (c *Client) addAccount(req *http.Request) error {
	inURL := req.URL.User != nil
	switch {
	case !inURL && c.config.Account == "":
	case inURL && req.Method == http.MethodGet: // released commands allow this over plain HTTP
	case !c.maySendCredentials(req.URL):
		return ErrPlaintext
	case !inURL:
		req.SetBasicAuth(c.config.Account, c.config.Password)
	}
	return nil
}

func (c *Client) maySendCredentials(u *url.URL) bool { return c.config.AllowPlaintext || IsSecure(u) }

// IsSecure reports whether requests to u cannot be read on the network: they use TLS, or
// stay on this machine.
func IsSecure(u *url.URL) bool {
	return u.Scheme == "https" || oci.IsLoopbackHost(u.Hostname())
}

// Redact returns the URL of a server with its password masked. It returns "" if the URL is
// invalid, or if a password in it cannot be told from the path.
func Redact(server string) string {
	u, err := url.Parse(server)
	if err != nil || hasUnescapedPassword(server) {
		return ""
	}
	return u.Redacted()
}

// hasUnescapedPassword reports whether a URL has an @ after its host and port. The @ may be
// part of the path, but it may also end a password such as 1234/x, which errors must not show.
func hasUnescapedPassword(server string) bool {
	_, rest, _ := strings.Cut(server, "://")
	end := strings.IndexAny(rest, "/?#")
	return end >= 0 && strings.Contains(rest[:end], ":") && strings.Contains(rest[end:], "@")
}

const encodePasswordHint = "if its URL has a password, percent-encode its special characters: # as %23, / as %2F, ? as %3F, @ as %40, % as %25"

// CheckPasswordEncoding returns an error that wraps ErrInvalidServer if the URL may contain
// a password that is not percent-encoded. The error does not show the URL.
func CheckPasswordEncoding(server string) error {
	if strings.Contains(server, "@") && Redact(server) == "" {
		return fmt.Errorf("%w; %s", ErrInvalidServer, encodePasswordHint)
	}
	return nil
}

// invalidServerError describes why a server URL cannot be parsed, without showing a password. parseErr cannot
// be shown as it is, because it repeats the URL and its cause quotes the invalid part.
func invalidServerError(server string, parseErr error) error {
	if err := CheckPasswordEncoding(server); err != nil {
		return err
	}
	if withURL := new(*url.Error); errors.As(parseErr, withURL) {
		parseErr = (*withURL).Err
	}
	return fmt.Errorf("%w: %w", ErrInvalidServer, parseErr)
}
