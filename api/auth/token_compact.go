package auth

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"
)

// A client sends its access token with every request, and the length of a JWT alone slows a manifest GET
// by 5 % or more. Access tokens therefore have this shorter form:
//
//	token    = compactTokenPrefix, base64url(key ID, claims, MAC)
//	claims   = issued, expires, subject, generation, flags, [workload], {repository, actions}
//	workload = issuer, subject, binding, key, expiry
//
// Numbers are unsigned varints, and times are Unix seconds. A string follows its length.
const (
	compactTokenPrefix = "flt1_"
	compactMACSize     = 16 // half of HMAC-SHA256, the least that RFC 2104 recommends
)

// These are the flags of a compact token.
const (
	flagCoversCatalog = 1 << iota
	flagHasWorkload
)

var errMalformedToken = errors.New("malformed token")

// computeCompactMAC binds content to the mesh. The prefix keeps the result apart from the signature of any JWT.
func computeCompactMAC(k tokenKey, mesh string, content []byte) []byte {
	h := hmac.New(sha256.New, k.Key)
	h.Write(appendString([]byte(compactTokenPrefix), mesh))
	h.Write(content)
	return h.Sum(nil)[:compactMACSize]
}

func appendString(b []byte, s string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

// encodeCompactToken returns an access token that is signed with k.
func encodeCompactToken(k tokenKey, mesh string, c tokenContent) string {
	b, _ := hex.DecodeString(k.ID) // parseKeyring has validated it
	b = binary.AppendUvarint(b, uint64(c.issued.Unix()))
	b = binary.AppendUvarint(b, uint64(c.expires.Unix()))
	b = appendString(appendString(b, c.subject), c.generation)
	var flags uint64
	if c.grant.coversCatalog {
		flags |= flagCoversCatalog
	}
	if c.workload != nil {
		flags |= flagHasWorkload
	}
	b = binary.AppendUvarint(b, flags)
	if w := c.workload; w != nil {
		for _, s := range []string{w.Issuer, w.Subject, w.Binding, w.Key} {
			b = appendString(b, s)
		}
		b = binary.AppendUvarint(b, uint64(w.Expiry))
	}
	for _, repo := range slices.Sorted(maps.Keys(c.grant.repositories)) {
		b = binary.AppendUvarint(appendString(b, repo), uint64(widenToScopeActions(c.grant.repositories[repo])))
	}
	return compactTokenPrefix + base64.RawURLEncoding.EncodeToString(append(b, computeCompactMAC(k, mesh, b)...))
}

// decodeCompactToken verifies the MAC of a token, and only then reads its claims. It does not check the times.
func decodeCompactToken(text, mesh string, keys *keyring) (c tokenContent, err error) {
	encoded := strings.TrimPrefix(text, compactTokenPrefix)
	b, err := base64.RawURLEncoding.Strict().DecodeString(encoded)
	hasLineBreaks := base64.RawURLEncoding.EncodedLen(len(b)) != len(encoded) // the decoder skips them
	if err != nil || hasLineBreaks || len(b) < keyIDSize+compactMACSize {
		return c, errMalformedToken
	}
	k, ok := keys.findByID(hex.EncodeToString(b[:keyIDSize]))
	if !ok {
		return c, errUnknownKey
	}
	content, mac := b[:len(b)-compactMACSize], b[len(b)-compactMACSize:]
	if !hmac.Equal(mac, computeCompactMAC(k, mesh, content)) {
		return c, errors.New("the signature is invalid")
	}
	r := claimReader{rest: content[keyIDSize:]}
	c.issued, c.expires = time.Unix(int64(r.readNumber()), 0), time.Unix(int64(r.readNumber()), 0)
	c.subject, c.generation = r.readString(), r.readString()
	flags := r.readNumber()
	if flags&flagHasWorkload != 0 {
		c.workload = &workloadLogin{Issuer: r.readString(), Subject: r.readString(), Binding: r.readString(), Key: r.readString(), Expiry: int64(r.readNumber())}
	}
	c.grant = grant{repositories: map[string]Action{}, coversCatalog: flags&flagCoversCatalog != 0}
	for len(r.rest) > 0 {
		repo := r.readString()
		c.grant.repositories[repo] = Action(r.readNumber()) & repositoryActions
	}
	if r.hasFailed || flags&^(flagCoversCatalog|flagHasWorkload) != 0 { // an unknown flag may be a restriction
		return tokenContent{}, errMalformedToken
	}
	return c, nil
}

// claimReader reads the claims of a compact token. After a failure it is empty, and returns zero values.
type claimReader struct {
	rest      []byte
	hasFailed bool
}

func (r *claimReader) readNumber() uint64 {
	number, size := binary.Uvarint(r.rest)
	if size <= 0 {
		*r = claimReader{hasFailed: true}
		return 0
	}
	r.rest = r.rest[size:]
	return number
}

func (r *claimReader) readString() string {
	length := r.readNumber()
	if length > uint64(len(r.rest)) {
		*r = claimReader{hasFailed: true}
		return ""
	}
	s := string(r.rest[:length])
	r.rest = r.rest[length:]
	return s
}
