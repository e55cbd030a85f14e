package trust

import (
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// An operator token is an expiry time and its HMAC, under a key derived from the mesh's secret. The
// secret itself never crosses the public port. An intercepted token is useless after ten minutes:
// tokenTTL plus maxClockSkew.
const (
	tokenTTL     = 5 * time.Minute
	maxClockSkew = tokenTTL // tolerated difference between the issuer's clock and this node's
)

// deriveOperatorKey derives the HMAC key for operator tokens from a secret.
func deriveOperatorKey(secret []byte) ([]byte, error) {
	key, err := hkdf.Key(sha256.New, secret, nil, "flotilla/1 operator", sha256.Size)
	if err != nil {
		return nil, fmt.Errorf("derive operator key: %w", err)
	}
	return key, nil
}

// OperatorToken returns a token for the admin API on any node's public port. It signs with the
// primary secret in secretFile.
func OperatorToken(secretFile string, now time.Time) (string, error) {
	secrets, err := ReadSecrets(secretFile, false)
	if err != nil {
		return "", err
	}
	key, err := deriveOperatorKey(secrets[0])
	if err != nil {
		return "", err
	}
	expiry := strconv.FormatInt(now.Add(tokenTTL).Unix(), 10)
	return expiry + "." + tokenMAC(key, expiry), nil
}

func tokenMAC(key []byte, expiry string) string {
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(expiry))
	return base64.RawURLEncoding.EncodeToString(mac.Sum(nil))
}

// CheckToken returns nil if token was signed with one of this node's secrets and is valid at now.
func (t *Trust) CheckToken(token string, now time.Time) error {
	expiry, mac, _ := strings.Cut(token, ".")
	if !slices.ContainsFunc(t.keys, func(r derivedKeys) bool { return hmac.Equal([]byte(mac), []byte(tokenMAC(r.operatorKey, expiry))) }) {
		return oci.ErrUnauthorized.Because("the token was made with another secret")
	}
	unix, err := strconv.ParseInt(expiry, 10, 64)
	remaining := time.Unix(unix, 0).Sub(now)
	if err != nil || remaining < -maxClockSkew || remaining > tokenTTL+maxClockSkew {
		return oci.ErrUnauthorized.Because("token expired or not yet valid: compare the clocks of the two machines")
	}
	return nil
}
