package auth

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/golang-jwt/jwt/v5"
)

// ownJWTPrefix is how every result of encodeJWT begins: {"alg":"HS256","kid": in base64. No token of an
// external server with that algorithm could be accepted.
const ownJWTPrefix = "eyJhbGciOiJIUzI1NiIsImtpZCI6"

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

// encodeJWT returns a token in the form that all releases read, signed with k.
func encodeJWT(k tokenKey, tokenType, mesh string, c tokenContent) (string, error) {
	t := jwt.NewWithClaims(jwt.SigningMethodHS256, tokenClaims{
		RegisteredClaims: jwt.RegisteredClaims{
			Issuer: mesh, Audience: jwt.ClaimStrings{mesh}, Subject: c.subject, ID: c.id,
			IssuedAt: jwt.NewNumericDate(c.issued), NotBefore: jwt.NewNumericDate(c.issued), ExpiresAt: jwt.NewNumericDate(c.expires),
		},
		Generation: c.generation,
		Access:     c.grant.toAccessClaims(),
		Workload:   c.workload,
	})
	t.Header["typ"], t.Header["kid"] = tokenType, k.ID
	text, err := t.SignedString(k.Key)
	if err != nil {
		return "", fmt.Errorf("sign token: %w", err)
	}
	return text, nil
}

// decodeJWT checks a token's header, signature and registered claims, and returns its content. grace widens
// the check of the times, which verifiedToken.checkTime repeats exactly.
func decodeJWT(text, tokenType, mesh string, keys *keyring, now time.Time, grace time.Duration) (tokenContent, error) {
	// Scripts send a token from a file, with its line end.
	text = strings.TrimRight(text, "\r\n")

	var c tokenClaims
	_, err := jwt.NewParser(
		jwt.WithValidMethods([]string{jwt.SigningMethodHS256.Alg()}), jwt.WithStrictDecoding(),
		jwt.WithIssuer(mesh), jwt.WithAudience(mesh), jwt.WithIssuedAt(), jwt.WithNotBeforeRequired(), jwt.WithExpirationRequired(),
		jwt.WithLeeway(clockLeeway+grace), jwt.WithTimeFunc(func() time.Time { return now }),
	).ParseWithClaims(text, &c, func(t *jwt.Token) (any, error) {
		id, _ := t.Header["kid"].(string)
		if t.Header["typ"] != tokenType || len(t.Header) != len([]string{"alg", "typ", "kid"}) || !isValidKeyID(id) {
			return nil, errors.New("malformed token header")
		}
		k, ok := keys.findByID(id)
		if !ok {
			return nil, errUnknownKey
		}
		return k.Key, nil
	})
	if err != nil {
		return tokenContent{}, err
	}
	return tokenContent{
		subject: c.Subject, generation: c.Generation, grant: grantFromClaims(c.Access), id: c.ID,
		issued: c.NotBefore.Time, expires: c.ExpiresAt.Time, workload: c.Workload,
	}, nil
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
