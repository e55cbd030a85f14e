package auth_test

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	compactPrefix  = "flt1_"
	compactMACSize = 16
)

// signCompact is a second implementation of the compact form. content is the key ID and the claims.
func signCompact(key []byte, mesh string, content []byte) string {
	h := hmac.New(sha256.New, key)
	h.Write(slices.Concat([]byte(compactPrefix), []byte{byte(len(mesh))}, []byte(mesh), content))
	return compactPrefix + base64.RawURLEncoding.EncodeToString(slices.Concat(content, h.Sum(nil)[:compactMACSize]))
}

// decodeCompact returns the bytes of a compact token, with its MAC.
func decodeCompact(t testing.TB, token string) []byte {
	t.Helper()
	b, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(token, compactPrefix))
	if err != nil || !strings.HasPrefix(token, compactPrefix) {
		t.Fatalf("%q is no compact token: %v", token, err)
	}
	return b
}

func TestCompactTokenRefusesChanges(t *testing.T) {
	n := house(t)
	good := n.token(t, "ann", annPassword, "repository:team-a/x:pull,push")
	raw, key := decodeCompact(t, good), signingKeys(t, n)[0].Key
	content := raw[:len(raw)-compactMACSize]
	if resigned := signCompact(key, meshID, content); resigned != good {
		t.Fatalf("the second implementation gives %s for %s", resigned, good)
	}
	wantErr(t, "the genuine token", n.may(bearer(good), "team-a/x", auth.Push), nil)

	withUnknownFlag := slices.Clone(content)
	withUnknownFlag[strings.Index(string(content), "\x08team-a/x")-1] |= 4
	changed := map[string]string{
		"another key":         signCompact([]byte("another key"), meshID, content),
		"another mesh":        signCompact(key, "another mesh", content),
		"an unknown flag":     signCompact(key, meshID, withUnknownFlag),
		"a trailing claim":    signCompact(key, meshID, append(slices.Clone(content), 1)),
		"padding":             good + "=",
		"a line break":        good[:20] + "\n" + good[20:],
		"the prefix twice":    compactPrefix + good,
		"another form's name": strings.Replace(good, "flt1", "flt2", 1),
	}
	for i := range good {
		changed[fmt.Sprintf("cut after %d characters", i)] = good[:i]
	}
	for i := range 8 * len(raw) {
		flipped := slices.Clone(raw)
		flipped[i/8] ^= 1 << (i % 8)
		changed[fmt.Sprintf("bit %d flipped", i)] = compactPrefix + base64.RawURLEncoding.EncodeToString(flipped)
	}
	for name, token := range changed {
		n.clock.pass(1e8) // lets the node look for unknown keys, and keeps the genuine token valid
		_, err := n.Identify(bearer(token))
		wantErr(t, name, err, oci.ErrUnauthorized)
	}
	wantErr(t, "the genuine token afterwards", n.may(bearer(good), "team-a/x", auth.Push), nil)
}

func TestCompactTokenIsNoSession(t *testing.T) {
	n := house(t)
	r := show(http.MethodGet, "/", nil)
	r.AddCookie(&http.Cookie{Name: auth.EndSession(false).Name, Value: n.token(t, "root", rootPassword, "registry:catalog:*")})
	if p, _ := n.SessionOf(r); !p.Anonymous() {
		t.Errorf("an access token is a session of %s", p.Name())
	}
}

func TestBothFormsOfATokenGrantTheSame(t *testing.T) {
	n := house(t)
	n.apply(t, `rules: [{who: [ann], repositories: [all], allow: [pull, push, delete, list]}, {who: [ann], repositories: [listed], allow: [list]}]`)
	for _, scope := range []string{"repository:all:pull", "repository:all:push", "repository:all:* registry:catalog:*", "repository:listed:pull repository:all:delete"} {
		short := n.token(t, "ann", annPassword, scope)
		long, err := n.ConvertToJWT(short)
		wantErr(t, "the conversion", err, nil)

		if _, claims := open(t, long); claims["sub"] != "ann" {
			t.Errorf("the JWT has the claims %v", claims)
		}
		if 4*len(short) > len(long) {
			t.Errorf("the compact token has %d characters, and the JWT %d", len(short), len(long))
		}
		if got, want := describeRights(t, n, short), describeRights(t, n, long); got != want || want == "" {
			t.Errorf("%s: the compact token allows %q, and the JWT %q", scope, got, want)
		}
	}
}

func describeRights(t *testing.T, n *node, token string) (rights string) {
	t.Helper()
	p, err := n.Identify(bearer(token))
	if err != nil {
		t.Fatal(err)
	}
	for _, repo := range []string{"all", "listed"} {
		for _, act := range []auth.Action{auth.Pull, auth.Push, auth.Delete, auth.List, auth.Admin} {
			if n.Allow(p, repo, act) == nil {
				rights += fmt.Sprintf("%s:%s ", repo, act)
			}
		}
	}
	if _, err := n.Catalog(p); err == nil {
		rights += "catalog"
	}
	return rights
}

// FuzzCompactToken: no content is accepted without the mesh's MAC, and with it none gets past the access policy.
func FuzzCompactToken(f *testing.F) {
	n := house(f)
	raw, key := decodeCompact(f, n.token(f, "ann", annPassword, "repository:team-a/x:pull registry:catalog:*")), signingKeys(f, n)[0].Key
	keyID, claims := raw[:8], raw[8:len(raw)-compactMACSize]
	for i := range len(claims) + 1 {
		f.Add(claims[:i])
	}
	f.Add([]byte(strings.Repeat("\xff", 30)))
	f.Fuzz(func(t *testing.T, claims []byte) {
		content := slices.Concat(keyID, claims)
		if _, err := n.Identify(bearer(signCompact([]byte("another key"), meshID, content))); !errors.Is(err, oci.ErrUnauthorized) {
			t.Errorf("%q without the mesh's MAC: %v", claims, err)
		}
		switch p, err := n.Identify(bearer(signCompact(key, meshID, content))); {
		case err != nil && !errors.Is(err, oci.ErrUnauthorized):
			t.Errorf("%q: %v", claims, err)
		case err == nil && n.Allow(p, "team-a/x", auth.Pull) == nil && p.Name() != "ann":
			t.Errorf("%q lets %s pull", claims, p.Name())
		}
	})
}
