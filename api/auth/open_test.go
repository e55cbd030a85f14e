package auth_test

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	localAddress  = "127.0.0.1:4711"
	remoteAddress = "192.0.2.7:4711"
)

func requestFrom(address string, header ...string) *http.Request {
	r := httptest.NewRequest(http.MethodGet, "/v2/token?scope=repository:public/x:pull,push", nil)
	r.RemoteAddr = address
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	return r
}

func withHost(host string, r *http.Request) *http.Request {
	r.Host = host
	return r
}

// newMeshWithOpen returns a node of a mesh that was created with the setting open.
func newMeshWithOpen(t *testing.T, isOpen bool) *node {
	m := newAgreed()
	setting := auth.OpenSetting(isOpen)
	m.put(setting.Key, string(setting.Value))
	return newNode(t, m, morning(), nil)
}

// wantServed checks that every check of a client without an account gives the same answer.
func wantServed(t *testing.T, what string, n *node, r *http.Request, isServed bool) {
	t.Helper()
	p := mustSucceed(n.Identify(r))
	for check, err := range map[string]error{
		"/v2/":    n.Enter(p),
		"pull":    n.Allow(p, "x", auth.Pull),
		"push":    n.Allow(p, "x", auth.Push),
		"delete":  n.Allow(p, "x", auth.Delete),
		"catalog": errorOf(n.Catalog(p)),
		"token":   errorOf(n.ask(t, r)),
	} {
		if (isServed && err != nil) || (!isServed && err != auth.ErrNotOpen) {
			t.Errorf("%s, %s: got %v, want it served: %t", what, check, err, isServed)
		}
	}

	if n.IsOpenTo(r) != isServed {
		t.Errorf("%s: IsOpenTo is %t, want %t", what, !isServed, isServed)
	}
	if err := n.Allow(p, "", auth.Admin); !errors.Is(err, oci.ErrUnauthorized) || err == auth.ErrNotOpen {
		t.Errorf("%s, the admin API: got %v, want a request for credentials", what, err)
	}
}

func TestWithoutAccountsOnlyLocalClientsAreServed(t *testing.T) {
	closed, opened := newMeshWithOpen(t, false), newMeshWithOpen(t, true)
	oldProtocol := requestFrom(localAddress)
	oldProtocol.ProtoMinor = 0
	for name, row := range map[string]struct {
		request *http.Request
		isLocal bool
	}{
		"loopback":                    {requestFrom(localAddress), true},
		"another loopback address":    {requestFrom("127.8.0.1:1"), true},
		"IPv6 loopback":               {requestFrom("[::1]:1"), true},
		"mapped loopback":             {requestFrom("[::ffff:127.0.0.1]:1"), true},
		"credentials of another mesh": {requestFrom(localAddress, "Authorization", "Basic YTpi"), true},
		"another machine":             {requestFrom(remoteAddress), false},
		"next to loopback":            {requestFrom("128.0.0.1:1"), false},
		"link-local":                  {requestFrom("[fe80::1%lo]:1"), false},
		"an unknown address":          {requestFrom("@"), false},
		"a password":                  {requestFrom(remoteAddress, "Authorization", "Basic YTpi"), false},
		"a claim to be local":         {requestFrom(remoteAddress, "X-Forwarded-For", "127.0.0.1"), false},
		"X-Forwarded-For":             {requestFrom(localAddress, "X-Forwarded-For", "127.0.0.1"), false},
		"X-Forwarded-Proto":           {requestFrom(localAddress, "X-Forwarded-Proto", "https"), false},
		"X-Forwarded-Host":            {requestFrom(localAddress, "X-Forwarded-Host", "r.example"), false},
		"X-Real-IP":                   {requestFrom(localAddress, "X-Real-IP", "192.0.2.7"), false},
		"Forwarded":                   {requestFrom(localAddress, "Forwarded", "for=192.0.2.7"), false},
		"a local page":                {withHost("localhost:5000", requestFrom(localAddress, "Origin", "http://localhost:5000")), true},
		"a local page by address":     {withHost("[::1]:5000", requestFrom(localAddress, "Origin", "http://[::1]:5000")), true},
		"a page with another name":    {withHost("localhost.example", requestFrom(localAddress, "Origin", "http://localhost.example")), false},
		"HTTP/1.0":                    {oldProtocol, false},
		"Via":                         {requestFrom(localAddress, "Via", "1.1 proxy"), false},
	} {
		wantServed(t, name, closed, row.request, row.isLocal)
		wantServed(t, name+" of an open mesh", opened, row.request, true)
	}

	if closed.IsPublic("x") || !opened.IsPublic("x") {
		t.Errorf("public: %t if closed, %t if open; want only the second", closed.IsPublic("x"), opened.IsPublic("x"))
	}
	if got := append(closed.OpenWarnings(), opened.OpenWarnings()...); len(got) > 0 {
		t.Errorf("a stated setting has the warnings %q, want none", got)
	}
}

func TestListedProxyIsNoLocalClient(t *testing.T) {
	n := newNode(t, newMeshWithOpen(t, false).agreed, morning(), func(cfg *auth.Config) {
		cfg.TrustedProxies = []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")}
	})
	wantServed(t, "the proxy", n, requestFrom(localAddress), false)
	wantServed(t, "another local address", n, requestFrom("127.0.0.2:1"), true)
}

func TestAnonymousPullNeedsNoAccounts(t *testing.T) {
	n := newMeshWithOpen(t, false)
	if !n.IsReadableByAllClients("own") {
		t.Error("a repository is not readable by all, although only local clients are served")
	}

	n.apply(t, `anonymous: {pull: ["public/**"]}`)
	if n.IsReadableByAllClients("own") || !n.IsReadableByAllClients("public/x") {
		t.Error("the repositories that are readable by all are not those of anonymous.pull")
	}
	r := requestFrom(remoteAddress)

	wantErr(t, "/v2/", n.Enter(mustSucceed(n.Identify(r))), nil)
	wantErr(t, "a listed repository", n.may(r, "public/x", auth.Pull), nil)
	wantErrText(t, "a push to it", n.may(r, "public/x", auth.Push), "flotilla user add NAME --admin")
	wantErrText(t, "another repository", n.may(r, "publicity", auth.Pull), "flotilla settings set open")

	if got := mustSucceed(n.ask(t, r)).Scope; got != "repository:public/x:pull" {
		t.Errorf("the token covers %q, want only the pull", got)
	}
}

func TestAnAccountEndsOpenAccess(t *testing.T) {
	n := newMeshWithOpen(t, true)

	first, _, err := n.AddUser(ctxOf(t), "test", "ann", annPassword, false)
	if err != nil || first.Admin {
		t.Fatalf("the first account is %+v (%v), want no administrator", first, err)
	}

	if n.IsReadableByAllClients("x") {
		t.Error("a repository is readable by all, although clients must log in")
	}
	for _, r := range []*http.Request{requestFrom(localAddress), requestFrom(remoteAddress)} {
		wantErr(t, "a push from "+r.RemoteAddr, n.may(r, "x", auth.Push), oci.ErrUnauthorized)
		if n.IsOpenTo(r) || n.Openness() != auth.Closed {
			t.Errorf("the mesh is still open to %s", r.RemoteAddr)
		}
	}
}

func TestUnreadableSettingOpensNothing(t *testing.T) {
	m := newAgreed()
	m.put(auth.OpenSetting(true).Key, `{"open":"yes"}`)
	wantServed(t, "another machine", newNode(t, m, morning(), nil), requestFrom(remoteAddress), false)
}

func TestUpgradedMeshIsOpenUntilItHasAnAccount(t *testing.T) {
	n := newNode(t, newAgreed(), morning(), nil)
	wantErr(t, "the job without accounts", n.CloseAfterUpgrade(ctxOf(t)), nil)
	wantServed(t, "after the upgrade", n, requestFrom(remoteAddress), true)
	if got := n.OpenWarnings(); len(got) != 1 {
		t.Errorf("after the upgrade, the warnings are %q, want one", got)
	}

	_, _, err := n.AddUser(ctxOf(t), "test", "root", rootPassword, true)
	wantErr(t, "add an account", err, nil)
	wantErr(t, "the job with an account", n.CloseAfterUpgrade(ctxOf(t)), nil)
	wantErr(t, "the job again", n.CloseAfterUpgrade(ctxOf(t)), nil)
	if got := mustSucceed(auth.LoadOpenness(n.replica, "other")); got != auth.Closed {
		t.Errorf("with an account, the stored setting is %v, want it closed", got)
	}
}

func TestRemovingTheLastAccountOpensNothing(t *testing.T) {
	for name, n := range map[string]*node{
		"an open mesh":     newMeshWithOpen(t, true),
		"an upgraded mesh": newNode(t, newAgreed(), morning(), nil),
	} {
		if !mustSucceed(n.IsOpenIn(n.replica)) {
			t.Errorf("%s is not open", name)
		}
		_, _, err := n.AddUser(ctxOf(t), "test", "root", rootPassword, true)
		wantErr(t, "add an account", err, nil)
		if mustSucceed(n.IsOpenIn(n.replica)) {
			t.Errorf("%s is open with an account", name)
		}

		wantErr(t, "remove the account", errorOf(n.RemoveAccount(ctxOf(t), "test", "root", true)), nil)

		wantServed(t, name, n, requestFrom(remoteAddress), false)
		if got := n.OpenWarnings(); len(got) > 0 || mustSucceed(n.IsOpenIn(n.replica)) {
			t.Errorf("%s is open again, with the warnings %q", name, got)
		}
	}
}

func TestNodeWithoutAMeshDoesNotClaimToBeOpen(t *testing.T) {
	n := newNode(t, newAgreed(), morning(), func(cfg *auth.Config) { cfg.Mesh = func() string { return "" } })
	if n.Openness() != auth.Closed || len(n.OpenWarnings()) > 0 {
		t.Errorf("the node is %v with the warnings %q, want it closed and none", n.Openness(), n.OpenWarnings())
	}
}

func TestHtpasswdClosesOnlyItsNodeAfterAnUpgrade(t *testing.T) {
	m := newAgreed()
	start := func(name, htpasswd string) *node {
		return newNode(t, m, morning(), func(cfg *auth.Config) {
			cfg.Node = name
			cfg.Htpasswd = htpasswd
		})
	}
	path := filepath.Join(t.TempDir(), "htpasswd")
	wantErr(t, "write the file", os.WriteFile(path, nil, 0o600), nil)

	wantErr(t, "the job", start("n1", path).CloseAfterUpgrade(ctxOf(t)), nil)

	wantServed(t, "the node without its file", start("n1", ""), requestFrom(remoteAddress), false)
	wantServed(t, "a node that never had one", start("n10", ""), requestFrom(remoteAddress), true)

	n := start("n1", "")
	if mustSucceed(n.IsOpenIn(n.replica)) {
		t.Error("the settings open the node without its file")
	}

	_, err := settings.Update(ctxOf(t), n.replica, "test", func(p *settings.Plan) error { return auth.StageOpen(p, true) })
	wantErr(t, "set open", err, nil)
	wantServed(t, "the node after the operator has set open", n, requestFrom(remoteAddress), true)
}
