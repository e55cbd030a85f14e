package auth_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// beginSession logs in to the web pages and returns a request that has the session's cookie.
func (n *node) beginSession(t *testing.T, name, password string) *http.Request {
	t.Helper()
	r := httptest.NewRequest("POST", "/login", strings.NewReader(url.Values{"username": {name}, "password": {password}}.Encode()))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	_, cookie, err := n.BeginSession(httptest.NewRecorder(), r, false)
	if err != nil {
		t.Fatal(err)
	}
	r = httptest.NewRequest("GET", "/", nil)
	r.AddCookie(cookie)
	return r
}

func (n *node) logOut(t *testing.T, session *http.Request) {
	t.Helper()
	if _, err := n.RevokeSession(session); err != nil {
		t.Fatal(err)
	}
}

func (n *node) wantSession(t *testing.T, session *http.Request, isValid bool) {
	t.Helper()
	if _, err := n.SessionOf(session); (isValid && err != nil) || (!isValid && !errors.Is(err, oci.ErrUnauthorized)) {
		t.Fatalf("got %v, want a valid session: %t", err, isValid)
	}
}

func TestLogoutEndsOneSessionOnEveryNode(t *testing.T) {
	n := house(t)
	ended, other := n.beginSession(t, "ann", annPassword), n.beginSession(t, "ann", annPassword)
	n.logOut(t, ended)
	restarted := newNode(t, n.agreed, n.clock, nil)
	restarted.wantSession(t, ended, false)
	restarted.wantSession(t, other, true)

	version := n.Version()
	n.logOut(t, ended)
	n.logOut(t, httptest.NewRequest("POST", "/logout", nil))
	if n.Version() != version {
		t.Error("a logout without a valid session wrote a setting")
	}

	n.fail(oci.ErrUnavailable)
	if _, err := n.RevokeSession(other); !errors.Is(err, oci.ErrUnavailable) {
		t.Errorf("without quorum: %v", err)
	}
}

func TestLogoutOutlastsItsRequest(t *testing.T) {
	n := house(t)
	session := n.beginSession(t, "ann", annPassword)
	ctx, hangUp := context.WithCancel(t.Context())
	hangUp()

	_, err := n.RevokeSession(session.WithContext(ctx))

	wantErr(t, "the logout of a browser that was closed", err, nil)
	n.wantSession(t, session, false)
}

func TestRevocationsAreBounded(t *testing.T) {
	n := house(t)
	entries := func() int { return strings.Count(string(n.list("session/")[0].Value), "issued") }
	bobs := n.beginSession(t, "bob", bobPassword)
	var ended []*http.Request
	logInAndOut := func(name string, times int) {
		for range times {
			n.clock.pass(10 * time.Second)
			ended = append(ended, n.beginSession(t, name, annPassword))
			n.logOut(t, ended[len(ended)-1])
		}
	}
	logInAndOut("ann", 40)
	if got := entries(); got != 16 {
		t.Errorf("%d entries for one account", got)
	}
	n.wantSession(t, bobs, true)
	for i := range 32 {
		name := fmt.Sprint("user", i)
		if _, _, err := n.AddUser(t.Context(), "test", name, annPassword, false); err != nil {
			t.Fatal(err)
		}
		logInAndOut(name, 16)
	}
	if got := entries(); got != 500 {
		t.Errorf("%d entries in total", got)
	}
	for _, session := range ended {
		n.wantSession(t, session, false)
	}
	n.wantSession(t, n.beginSession(t, "bob", bobPassword), true)

	n.clock.pass(13 * time.Hour)
	logInAndOut("ann", 1)
	if got := entries(); got != 1 {
		t.Errorf("%d entries after the sessions expired", got)
	}
}

func TestLogoutsAreRateLimited(t *testing.T) {
	n := house(t)
	for range 10 {
		n.logOut(t, n.beginSession(t, "ann", annPassword))
	}
	if _, err := n.RevokeSession(n.beginSession(t, "ann", annPassword)); !errors.Is(err, oci.ErrTooManyRequests) {
		t.Errorf("got %v", err)
	}
}

func TestUnreadableRevocationsRefuseSessionsUntilKeysAreReplaced(t *testing.T) {
	n := house(t)
	n.put("session/revoked", "{")
	n.wantSession(t, n.beginSession(t, "ann", annPassword), false)
	if _, err := n.ReplaceKeys(t.Context(), "test"); err != nil {
		t.Fatal(err)
	}
	n.wantSession(t, n.beginSession(t, "ann", annPassword), true)
}

// A new list would bring back the sessions that the unreadable one has ended.
func TestLogoutDoesNotReplaceRevocationsThatHaveBecomeUnreadable(t *testing.T) {
	n := house(t)
	session := n.beginSession(t, "ann", annPassword)
	n.meet = func() {
		n.meet = nil
		n.put("session/revoked", "{")
	}

	n.logOut(t, session)

	if got := string(n.list("session/revoked")[0].Value); got != "{" {
		t.Errorf("the logout has stored the revocations %s, want them unchanged", got)
	}
}
