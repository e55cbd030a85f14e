package auth

import (
	"context"
	"crypto/rand"
)

// ConvertToJWT returns a compact access token of this mesh as a JWT with the same content. All tokens that are
// JWTs share one decoder, and tests can see best what it makes of an access token.
func (a *Authority) ConvertToJWT(token string) (string, error) {
	s, err := a.currentSnapshot()
	if err != nil {
		return "", err
	}
	content, err := decodeCompactToken(token, a.meshID(), &s.keys)
	if err != nil {
		return "", err
	}
	key, err := a.ensureSigningKey(context.Background())
	if err != nil {
		return "", err
	}

	content.id = rand.Text()
	return encodeJWT(key, accessTokenType, a.meshID(), content)
}

// MaxProviderGroups is the most groups that a login may bring.
const MaxProviderGroups = maxProviderGroups
