package auth

import (
	"context"
	"crypto/rand"
	"errors"
	"strings"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// These are the token lifetimes and the tolerated clock difference between nodes. Five minutes is
// the tolerance of Kerberos, and covers weeks of drift without NTP. An access token can therefore be
// accepted for up to twice its lifetime. That grants nothing extra, because the account and the
// policy are checked on every request.
const (
	accessTokenTTL  = 5 * time.Minute
	refreshTokenTTL = 30 * 24 * time.Hour
	clockLeeway     = 5 * time.Minute
)

// The typ header of a JWT keeps access tokens (RFC 9068) and refresh tokens from being used in place of each
// other. A compact token is always an access token.
const (
	accessTokenType  = "at+jwt"
	refreshTokenType = "rt+jwt"
	passwordType     = "pw+jwt" // see ExchangeToken
)

// These constants limit accepted tokens and the caches of verified ones. A token for maxScopes
// repositories with the longest names is shorter than maxTokenLength.
const (
	maxTokenLength       = 16 << 10
	maxCachedTokens      = 2048
	maxCachedTokenLength = 2 << 10 // longer tokens are verified on every use
)

// tokenContent holds the claims of a compact token or a JWT.
type tokenContent struct {
	subject         string // empty for an anonymous client
	generation      string // the account's generation when the token was issued
	grant           grant
	id              string // unique; a compact token has none
	issued, expires time.Time
	workload        *workloadLogin // may be nil
}

// verifiedToken is a token whose signature and issuer have been verified.
type verifiedToken struct {
	tokenContent

	validFrom, validUntil time.Time // validity period, including clockLeeway, which does not extend a workload's token
}

// checkTime returns ErrUnauthorized unless the token is valid at now, or is of a workload's login that has
// expired less than grace ago.
func (v *verifiedToken) checkTime(now time.Time, grace time.Duration) error {
	switch {
	case now.Before(v.validFrom):
		return errTokenNotYetValid
	case v.workload.hasExpired(now) && !v.workload.hasExpired(now.Add(-grace)):
		return nil
	case v.workload.hasExpired(now):
		return errWorkloadExpired
	case !now.Before(v.validUntil):
		return errTokenExpired
	}
	return nil
}

// signToken issues a token of the given type for p.
func (a *Authority) signToken(ctx context.Context, tokenType string, p Principal, g grant, now, expires time.Time) (string, error) {
	mesh := a.meshID()
	if mesh == "" {
		return "", oci.ErrUnavailable.Because("this node is not part of a mesh yet")
	}
	k, err := a.ensureSigningKey(ctx)
	if err != nil {
		return "", err
	}
	c := tokenContent{subject: p.name, generation: p.generation, grant: g, issued: now, expires: p.workload.limitExpiry(expires), workload: p.workload}
	if tokenType == accessTokenType {
		return encodeCompactToken(k, mesh, c), nil
	}
	c.id = rand.Text()
	return encodeJWT(k, tokenType, mesh, c)
}

// verifyToken returns ErrUnauthorized unless the token has the given type, was issued by this mesh
// and is valid now. An unknown key may be new, so it triggers a sync, which can fail with
// ErrUnavailable.
func (a *Authority) verifyToken(ctx context.Context, token, tokenType string) (*verifiedToken, error) {
	return a.verifyTokenWithGrace(ctx, token, tokenType, 0)
}

// verifyTokenWithGrace is verifyToken, but also accepts the token of a workload whose login has expired less
// than grace ago.
func (a *Authority) verifyTokenWithGrace(ctx context.Context, token, tokenType string, grace time.Duration) (*verifiedToken, error) {
	if len(token) > maxTokenLength {
		return nil, oci.ErrUnauthorized.Because("the token is too long")
	}
	s, err := a.currentSnapshot()
	if err != nil {
		return nil, err
	}
	now := a.now()
	mesh := a.meshID()
	if mesh == "" || s.keys.isBroken {
		return nil, oci.ErrUnavailable.Because("this node cannot check tokens now")
	}
	c, err := decodeToken(token, tokenType, mesh, &s.keys, now, grace)
	if errors.Is(err, errUnknownKey) {
		if s, err = a.syncForUnknownKey(ctx); err != nil {
			return nil, err
		}
		c, err = decodeToken(token, tokenType, mesh, &s.keys, now, grace)
	}
	switch {
	case errors.Is(err, jwt.ErrTokenNotValidYet), errors.Is(err, jwt.ErrTokenUsedBeforeIssued):
		return nil, errTokenNotYetValid.Wrap(err)
	case errors.Is(err, jwt.ErrTokenExpired):
		return nil, errTokenExpired.Wrap(err)
	case err != nil:
		return nil, oci.ErrUnauthorized.Because("invalid token").Wrap(err)
	}
	v := &verifiedToken{tokenContent: c, validFrom: c.issued.Add(-clockLeeway), validUntil: c.workload.limitExpiry(c.expires.Add(clockLeeway))}
	if err := v.checkTime(now, grace); err != nil {
		return nil, err
	}
	return v, nil
}

// decodeToken verifies the signature of a token in either form, and returns its content.
func decodeToken(text, tokenType, mesh string, keys *keyring, now time.Time, grace time.Duration) (tokenContent, error) {
	if tokenType == accessTokenType && strings.HasPrefix(text, compactTokenPrefix) {
		return decodeCompactToken(text, mesh, keys)
	}
	return decodeJWT(text, tokenType, mesh, keys, now, grace)
}

// isOwnToken reports whether text has the form of a mesh's token, rather than of an external token server's.
func isOwnToken(text string) bool {
	return strings.HasPrefix(text, compactTokenPrefix) || strings.HasPrefix(text, ownJWTPrefix)
}

// syncForUnknownKey syncs the settings and returns the new snapshot. It is rate-limited, because
// unauthenticated clients can trigger it.
func (a *Authority) syncForUnknownKey(ctx context.Context) (*snapshot, error) {
	if !a.unknownKeySyncs.AllowN(a.now(), 1) {
		return nil, oci.ErrUnavailable.Because("clients are sending too many tokens with unknown keys").Wrap(oci.ErrTooManyRequests)
	}
	if err := a.settings.Sync(ctx); err != nil {
		return nil, err
	}
	return a.currentSnapshot()
}

// These errors are for correctly signed tokens that are outside their validity period.
var (
	errTokenNotYetValid = oci.ErrUnauthorized.Because("the token is not valid yet: the clocks of two nodes differ by more than %v; synchronise them with NTP", clockLeeway)
	errTokenExpired     = oci.ErrUnauthorized.Because("the token has expired; if it is new, the clocks of two nodes differ: synchronise them with NTP")
	errWorkloadExpired  = oci.ErrUnauthorized.Because("the token has expired together with the workload's token: log in again with a new one")
)

var errUnknownKey = errors.New("signed with an unknown key")
