package auth

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"hash/maphash"
	"slices"
	"strings"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/flotilla-registry/flotilla/api/oci"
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

// The typ header keeps access tokens (RFC 9068) and refresh tokens from being used in place of each
// other.
const (
	accessTokenType  = "at+jwt"
	refreshTokenType = "rt+jwt"
)

// These constants limit accepted tokens and the cache of verified ones. A token for maxScopes
// repositories with the longest names is shorter than maxTokenLength.
const (
	maxTokenLength       = 16 << 10
	maxCachedTokens      = 2048
	maxCachedTokenLength = 2 << 10 // longer tokens are verified on every use
)

// tokenClaims is the JWT payload. Access follows the distribution project's "Docker Registry v2
// Bearer token specification".
type tokenClaims struct {
	jwt.RegisteredClaims
	Generation string         `json:"acc,omitempty"` // the account's generation when the token was issued
	Access     []accessClaim  `json:"access,omitempty"`
	Workload   *workloadLogin `json:"wld,omitempty"`
}

type accessClaim struct {
	Type    string   `json:"type"`
	Name    string   `json:"name"`
	Actions []string `json:"actions"`
}

// verifiedToken is the content of a token whose signature and issuer have been verified.
type verifiedToken struct {
	subject    string // empty for an anonymous client
	generation string
	grant      grant
	id         string
	issued     time.Time
	workload   *workloadLogin // may be nil
	text       string         // the token itself

	validFrom, validUntil time.Time // validity period, including clockLeeway, which does not extend a workload's token
}

// tokenCacheKey identifies a token together with every input of its verification except the time.
type tokenCacheKey struct {
	sum             uint64 // seeded hash of the token; a hit must be compared with verifiedToken.text
	tokenType, mesh string
	keyringRevision uint64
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
	t := jwt.NewWithClaims(jwt.SigningMethodHS256, tokenClaims{
		RegisteredClaims: jwt.RegisteredClaims{
			Issuer: mesh, Audience: jwt.ClaimStrings{mesh}, Subject: p.name, ID: rand.Text(),
			IssuedAt: jwt.NewNumericDate(now), NotBefore: jwt.NewNumericDate(now), ExpiresAt: jwt.NewNumericDate(p.workload.limitExpiry(expires)),
		},
		Generation: p.generation,
		Access:     g.toAccessClaims(),
		Workload:   p.workload,
	})
	t.Header["typ"], t.Header["kid"] = tokenType, k.ID
	text, err := t.SignedString(k.Key)
	if err != nil {
		return "", fmt.Errorf("sign token: %w", err)
	}
	return text, nil
}

// toAccessClaims converts the grant to claims, sorted by type and name.
func (g grant) toAccessClaims() []accessClaim {
	var out []accessClaim
	if g.coversCatalog {
		out = append(out, accessClaim{registryType, catalogName, []string{anyAction}})
	}
	for repo, act := range g.repositories {
		if names := actionsToScopeNames(act); len(names) > 0 {
			out = append(out, accessClaim{repositoryType, repo, names})
		}
	}
	slices.SortFunc(out, func(a, b accessClaim) int {
		return cmp.Or(cmp.Compare(a.Type, b.Type), cmp.Compare(a.Name, b.Name))
	})
	return out
}

// verifyToken returns ErrUnauthorized unless the token has the given type, was issued by this mesh
// and is valid now. An unknown key may be new, so it triggers a sync, which can fail with
// ErrUnavailable.
func (a *Authority) verifyToken(ctx context.Context, token, tokenType string) (*verifiedToken, error) {
	if len(token) > maxTokenLength {
		return nil, oci.ErrUnauthorized.Because("the token is too long")
	}
	s, err := a.currentSnapshot()
	if err != nil {
		return nil, err
	}
	now, mesh := a.now(), a.meshID()
	if mesh == "" || s.keys.isBroken {
		return nil, oci.ErrUnavailable.Because("this node cannot check tokens now")
	}
	cacheKey := tokenCacheKey{maphash.String(a.cacheSeed, token), tokenType, mesh, s.keys.revision}
	if v, ok := a.verifiedTokens.Get(cacheKey); ok && v.text == token {
		switch {
		case now.Before(v.validFrom):
			return nil, errTokenNotYetValid
		case !now.Before(v.validUntil):
			return nil, errTokenExpired
		}
		return v, nil
	}
	v, err := a.parseAndValidateToken(token, tokenType, mesh, s, now)
	if errors.Is(err, errUnknownKey) {
		if s, err = a.syncForUnknownKey(ctx); err != nil {
			return nil, err
		}
		cacheKey.keyringRevision = s.keys.revision
		v, err = a.parseAndValidateToken(token, tokenType, mesh, s, now)
	}
	switch {
	case errors.Is(err, jwt.ErrTokenNotValidYet), errors.Is(err, jwt.ErrTokenUsedBeforeIssued):
		return nil, errTokenNotYetValid.Wrap(err)
	case errors.Is(err, jwt.ErrTokenExpired):
		return nil, errTokenExpired.Wrap(err)
	case err != nil:
		return nil, oci.ErrUnauthorized.Because("invalid token").Wrap(err)
	}
	if len(token) <= maxCachedTokenLength {
		a.verifiedTokens.GetOrAdd(cacheKey, v)
	}
	return v, nil
}

// syncForUnknownKey syncs the settings and returns the new snapshot. It is rate-limited, because
// unauthenticated clients can trigger it.
func (a *Authority) syncForUnknownKey(ctx context.Context) (*snapshot, error) {
	if !a.unknownKeySyncs.AllowN(a.now(), 1) {
		return nil, oci.ErrUnavailable.Because("clients are sending too many tokens with unknown keys")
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
)

var errUnknownKey = errors.New("signed with an unknown key")

// parseAndValidateToken checks a token's header, signature and claims against the snapshot, without
// using the cache.
func (a *Authority) parseAndValidateToken(text, tokenType, mesh string, s *snapshot, now time.Time) (*verifiedToken, error) {
	var c tokenClaims
	_, err := jwt.NewParser(
		jwt.WithValidMethods([]string{jwt.SigningMethodHS256.Alg()}), jwt.WithStrictDecoding(),
		jwt.WithIssuer(mesh), jwt.WithAudience(mesh), jwt.WithIssuedAt(), jwt.WithNotBeforeRequired(), jwt.WithExpirationRequired(),
		jwt.WithLeeway(clockLeeway), jwt.WithTimeFunc(func() time.Time { return now }),
	).ParseWithClaims(text, &c, func(t *jwt.Token) (any, error) {
		id, _ := t.Header["kid"].(string)
		if t.Header["typ"] != tokenType || len(t.Header) != len([]string{"alg", "typ", "kid"}) || !isValidKeyID(id) {
			return nil, errors.New("malformed token header")
		}
		k, ok := s.keys.findByID(id)
		if !ok {
			return nil, errUnknownKey
		}
		return k.Key, nil
	})
	if err != nil {
		return nil, err
	}
	validUntil := c.Workload.limitExpiry(c.ExpiresAt.Add(clockLeeway))
	if !now.Before(validUntil) {
		return nil, jwt.ErrTokenExpired
	}
	return &verifiedToken{
		subject: c.Subject, generation: c.Generation, grant: grantFromClaims(c.Access), id: c.ID, issued: c.NotBefore.Time,
		validFrom: c.NotBefore.Add(-clockLeeway), validUntil: validUntil, workload: c.Workload,
		text: strings.Clone(text), // a part of a header or form would keep all of it in memory
	}, nil
}

func grantFromClaims(all []accessClaim) grant {
	g := grant{repositories: make(map[string]Action, len(all))}
	for _, one := range all {
		switch {
		case one.Type == registryType && one.Name == catalogName:
			g.coversCatalog = true
		case one.Type == repositoryType:
			for _, action := range one.Actions {
				g.repositories[one.Name] |= parseScopeAction(action)
			}
		}
	}
	return g
}
