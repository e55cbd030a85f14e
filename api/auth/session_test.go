package auth_test

import (
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/auth"
)

func TestSessionHoldsOnEveryNodeForTwelveHours(t *testing.T) {
	n := house(t)
	behind := newNode(t, n.agreed, n.clock, nil)
	behind.fallBehind()
	if _, err := n.ReplaceKeys(t.Context(), "test"); err != nil {
		t.Fatal(err)
	}
	session, ended := n.beginSession(t, "ann", annPassword), n.beginSession(t, "ann", annPassword)
	behind.wantSession(t, session, true)
	n.logOut(t, ended)

	n.clock.pass(12*time.Hour + 4*time.Minute) // within the leeway for clocks
	ahead := newNode(t, n.agreed, newClock(n.clock.now().Add(5*time.Minute)), nil)
	ahead.logOut(t, ahead.beginSession(t, "bob", bobPassword)) // drops the revocations that it takes for expired
	n.wantSession(t, session, true)
	n.wantSession(t, ended, false)
	ahead.wantSession(t, session, false)
}

func TestSessionCookieIsHiddenFromScriptsAndOtherSites(t *testing.T) {
	r := httptest.NewRequest("POST", "/login", strings.NewReader(url.Values{"username": {"ann"}, "password": {annPassword}}.Encode()))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	_, cookie, err := house(t).BeginSession(httptest.NewRecorder(), r, true)
	if err != nil || !strings.HasSuffix(cookie.String(), "; Path=/; HttpOnly; Secure; SameSite=Lax") {
		t.Errorf("got %v, %v", cookie, err)
	}
	if got := auth.TriedName(r); got != "ann" {
		t.Errorf("the audit log would name %q, want ann", got)
	}
	if got := auth.EndSession(true).String(); !strings.HasPrefix(got, cookie.Name+"=; Path=/; Max-Age=0") {
		t.Errorf("a logout sets %s", got)
	}
}

func TestSettingOfALaterReleaseEndsNoSession(t *testing.T) {
	n := house(t)
	session := n.beginSession(t, "ann", annPassword)
	n.put("session/revoked-devices", "{}")
	n.wantSession(t, session, true)
}
