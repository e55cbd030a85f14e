package auth_test

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestAccountsThatAreRefused(t *testing.T) {
	n := house(t)
	for name, row := range map[string]struct {
		account, password string
		want              *oci.Error
	}{
		"a name that is taken":  {"ann", annPassword, oci.ErrConflict},
		"nobody's name":         {"anonymous", annPassword, oci.ErrUnsupported},
		"everybody's name":      {"*", annPassword, oci.ErrUnsupported},
		"no name":               {"", annPassword, oci.ErrUnsupported},
		"capitals":              {"Eve", annPassword, oci.ErrUnsupported},
		"a colon":               {"e:ve", annPassword, oci.ErrUnsupported},
		"a slash":               {"../ann", annPassword, oci.ErrUnsupported},
		"a line feed":           {"eve\n", annPassword, oci.ErrUnsupported},
		"another script":        {"еve", annPassword, oci.ErrUnsupported},
		"not UTF-8":             {"eve\xff", annPassword, oci.ErrUnsupported},
		"a dot first":           {".eve", annPassword, oci.ErrUnsupported},
		"too long":              {strings.Repeat("e", 65), annPassword, oci.ErrUnsupported},
		"no password":           {"eve", "", oci.ErrUnsupported},
		"a short password":      {"eve", "1234567", oci.ErrUnsupported},
		"a long password":       {"eve", strings.Repeat("x", 73), oci.ErrUnsupported},
		"a zero byte in it":     {"eve", "12345678\x00", oci.ErrUnsupported},
		"a password no text":    {"eve", "12345678\xff", oci.ErrUnsupported},
		"the longest of both":   {strings.Repeat("e", 64), strings.Repeat("x", 72), nil},
		"a password in letters": {"zoe", "пароль из слов", nil},
	} {
		t.Run(name, func(t *testing.T) {
			_, _, err := n.AddUser(ctxOf(t), "test", row.account, row.password, false)
			wantErr(t, "add", err, row.want)
			if row.want == nil {
				wantErr(t, "log in", n.may(basic(row.account, row.password), "shared/x", auth.Pull), nil)
			}
		})
	}
}

func TestRobots(t *testing.T) {
	n := house(t)
	if _, _, _, err := n.AddRobot(ctxOf(t), "test", "late", n.clock.now(), false); !errors.Is(err, oci.ErrUnsupported) {
		t.Errorf("a robot that has expired already: %v", err)
	}
	acc, secret, everywhere, err := n.AddRobot(ctxOf(t), "test", "ci", n.clock.now().Add(time.Hour), false)
	if err != nil || !everywhere || !strings.HasPrefix(secret, "flr_") || len(secret) != 47 {
		t.Fatalf("got %+v, a secret of %d characters, %v, %v", acc, len(secret), everywhere, err)
	}
	pull := func(secret string) error { return n.may(basic("ci", secret), "shared/x", auth.Pull) }
	wantErr(t, "its secret", pull(secret), nil)
	if _, err := n.SetPassword(ctxOf(t), "test", "ci", annPassword); !errors.Is(err, oci.ErrNotFound) {
		t.Errorf("a password for a robot: %v", err)
	}
	if _, err := n.Rotate(ctxOf(t), "test", "ann", admin.NewSecret{}); !errors.Is(err, oci.ErrNotFound) {
		t.Errorf("a secret for a user: %v", err)
	}
	made, err := n.Rotate(ctxOf(t), "test", "ci", admin.NewSecret{})
	if err != nil {
		t.Fatal(err)
	}
	rotated := made.Secret
	wantErr(t, "the secret before", pull(secret), oci.ErrUnauthorized)
	wantErr(t, "the secret after", pull(rotated), nil)
	token := n.token(t, "ci", rotated, "repository:shared/x:pull")
	n.clock.pass(time.Hour)
	wantErr(t, "the secret of an expired robot", pull(rotated), oci.ErrUnauthorized)
	n.clock.pass(-time.Second)
	wantErr(t, "a second before", pull(rotated), nil)
	wantErr(t, "its token of an hour ago", n.may(bearer(token), "shared/x", auth.Pull), oci.ErrUnauthorized)
	late := n.token(t, "ci", rotated, "repository:shared/x:pull")
	n.clock.pass(time.Second)
	wantErr(t, "a token of an expired robot", n.may(bearer(late), "shared/x", auth.Pull), oci.ErrUnauthorized)
}

// TestRotatedRobotsLiveOn: another secret is good for as long as the first one
// was meant to be, or for as long as is said, also after the end.
func TestRotatedRobotsLiveOn(t *testing.T) {
	n := house(t)
	const day = 24 * time.Hour
	for name, span := range map[string]time.Duration{"nightly": 90 * day, "forever": 0} {
		var end time.Time
		if span > 0 {
			end = n.clock.now().Add(span)
		}
		if _, _, _, err := n.AddRobot(ctxOf(t), "test", name, end, false); err != nil {
			t.Fatal(err)
		}
	}
	rotate := func(name string, in admin.NewSecret) admin.MadeAccount {
		t.Helper()
		made, err := n.Rotate(ctxOf(t), "test", name, in)
		if err != nil {
			t.Fatal(err)
		}
		wantErr(t, name+"'s new secret", n.may(basic(name, made.Secret), "shared/x", auth.Pull), nil)
		return made
	}
	endsIn := func(made admin.MadeAccount, span time.Duration) {
		t.Helper()
		if got := made.Account.Expires.Sub(n.clock.now()); got != span {
			t.Errorf("%s ends in %v, want %v", made.Account.Name, got, span)
		}
	}
	n.clock.pass(80 * day) // in time
	endsIn(rotate("nightly", admin.NewSecret{}), 90*day)
	n.clock.pass(100 * day) // too late
	endsIn(rotate("nightly", admin.NewSecret{}), 90*day)
	endsIn(rotate("nightly", admin.NewSecret{Expires: n.clock.now().Add(day)}), day)
	endsIn(rotate("nightly", admin.NewSecret{}), day)
	if made := rotate("nightly", admin.NewSecret{Forever: true}); !made.Account.Expires.IsZero() {
		t.Errorf("for ever is until %v", made.Account.Expires)
	}
	if made := rotate("forever", admin.NewSecret{}); !made.Account.Expires.IsZero() {
		t.Errorf("one that did not expire does: %v", made.Account.Expires)
	}
	for name, in := range map[string]admin.NewSecret{
		"an end that has been": {Expires: n.clock.now()},
		"an end and none":      {Expires: n.clock.now().Add(day), Forever: true},
		"an end for a user":    {Expires: n.clock.now().Add(day), Password: annPassword},
	} {
		if _, err := n.Rotate(ctxOf(t), "test", "nightly", in); !errors.Is(err, oci.ErrUnsupported) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestRobotsThatEndSoon are told of, without their names.
func TestRobotsThatEndSoon(t *testing.T) {
	n := house(t)
	const day = 24 * time.Hour
	for name, span := range map[string]time.Duration{"quarterly": 90 * day, "daily": day} {
		if _, _, _, err := n.AddRobot(ctxOf(t), "test", name, n.clock.now().Add(span), false); err != nil {
			t.Fatal(err)
		}
	}
	for _, row := range []struct {
		pass time.Duration
		tell bool
	}{{0, false}, {20 * time.Hour, true}, {2 * day, false}, {82 * day, true}, {8 * day, true}, {7 * day, false}} {
		n.clock.pass(row.pass)
		notes := strings.Join(n.Notes(), "\n")
		if strings.Contains(notes, "robot accounts that expire within days or have expired: 1;") != row.tell || strings.Contains(notes, "quarterly") {
			t.Errorf("after another %v: notes %q", row.pass, notes)
		}
	}
}

// TestOneOfTheLastAccountsStays has all nodes add accounts to an empty mesh at
// once, and remove them again: none becomes an administrator, and one stays.
func TestOneOfTheLastAccountsStays(t *testing.T) {
	m, c := newAgreed(), morning()
	names := []string{"a", "b", "c", "d", "e", "f"}
	nodes := make([]*node, len(names))
	admins := make([]bool, len(names))
	for i := range names {
		nodes[i] = newNode(t, m, c, nil)
	}
	// All come with what they decided about the same accounts before any counts.
	atOnce := func(do func(i int)) {
		var all, decided sync.WaitGroup
		var came atomic.Int64
		decided.Add(len(names))
		m.meet = func() {
			if came.Add(1) <= int64(len(names)) {
				decided.Done()
			}
			decided.Wait()
		}
		defer func() { m.meet = nil }()
		for i := range names {
			all.Go(func() { do(i) })
		}
		all.Wait()
	}
	atOnce(func(i int) {
		acc, _, err := nodes[i].AddUser(ctxOf(t), "test", names[i], annPassword, false)
		wantErr(t, "add "+names[i], err, nil)
		admins[i] = acc.Admin
	})
	if slices.Contains(admins, true) {
		t.Errorf("the accounts are administrators: %v, want none", admins)
	}
	left := make([]bool, len(names))
	atOnce(func(i int) {
		_, err := nodes[i].RemoveAccount(ctxOf(t), "test", names[i], false)
		left[i] = errors.Is(err, oci.ErrConflict)
	})
	all, err := nodes[0].Accounts()
	if err != nil || len(all) != 1 || !nodes[0].HasAccounts() {
		t.Fatalf("after all were removed there are %+v, %v", all, err)
	}
	if _, err := nodes[1].RemoveAccount(ctxOf(t), "test", all[0].Name, true); err != nil || nodes[0].HasAccounts() {
		t.Errorf("the last one, said so: %v", err)
	}
}

func TestAccountsShowNoSecret(t *testing.T) {
	n := house(t)
	n.put("auth/account/new", `{"kind":"user","hash":"$2a$04$x","hat":"tall"}`)
	all, err := n.Accounts()
	if err != nil || len(all) != 4 {
		t.Fatalf("got %+v, %v", all, err)
	}
	b, err := json.Marshal(all)
	if err != nil || strings.Contains(string(b), "$2") {
		t.Errorf("got %s, %v", b, err)
	}
	for _, acc := range all {
		if acc.Admin != (acc.Name == "root") || acc.Broken != (acc.Name == "new") {
			t.Errorf("got %+v", acc)
		}
	}
}

// TestWhatIsNotUnderstoodOpensNothing writes settings as a newer version, or a
// fault, might.
func TestWhatIsNotUnderstoodOpensNothing(t *testing.T) {
	hash := func(password string) string {
		b, err := bcrypt.GenerateFromPassword([]byte(password), 4)
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}
	policy := `{"rules":[{"who":["*"],"repositories":["**"],"allow":["pull","push","admin"]}]`
	for name, row := range map[string]struct{ key, value string }{
		"an account with a field unknown":  {"auth/account/eve", `{"kind":"user","hash":"` + hash(annPassword) + `","made":"2026-01-01T00:00:00Z","locked":true}`},
		"an account of a kind unknown":     {"auth/account/eve", `{"kind":"ghost","hash":"` + hash(annPassword) + `","made":"2026-01-01T00:00:00Z"}`},
		"an account with a hash unknown":   {"auth/account/eve", `{"kind":"user","admin":true,"hash":"` + annPassword + `","made":"2026-01-01T00:00:00Z"}`},
		"an account that is no JSON":       {"auth/account/eve", `{`},
		"an account that is two":           {"auth/account/eve", `{"kind":"user","hash":"` + hash(annPassword) + `","made":"2026-01-01T00:00:00Z"} {}`},
		"an account's name that is none":   {"auth/account/Eve", `{"kind":"user","hash":"` + hash(annPassword) + `","made":"2026-01-01T00:00:00Z"}`},
		"a policy with a field unknown":    {"auth/policy", policy + `,"deny":["eve"]}`},
		"a policy with an action unknown":  {"auth/policy", strings.Replace(policy, "push", "shove", 1) + `}`},
		"a policy that is no JSON":         {"auth/policy", policy},
		"keys that are short":              {"auth/token-keys", `[{"id":"0123456789abcdef","key":"AAAA","made":"2026-01-01T00:00:00Z"}]`},
		"keys with a field unknown":        {"auth/token-keys", `[{"id":"0123456789abcdef","key":"` + strings.Repeat("A", 43) + `=","made":"2026-01-01T00:00:00Z","alg":"EdDSA"}]`},
		"no keys":                          {"auth/token-keys", `[]`},
		"an unknown setting":               {"auth/blocked", `["eve"]`},
		"an account that the rules let in": {"auth/policy", policy + `,"anonymous":{"pull":["**"]},"limits":{"uploads":-1}}`},
	} {
		t.Run(name, func(t *testing.T) {
			n := newNode(t, newAgreed(), morning(), nil)
			if row.key != "auth/account/eve" && row.key != "auth/account/Eve" {
				if _, _, err := n.AddUser(ctxOf(t), "test", "root", rootPassword, true); err != nil {
					t.Fatal(err)
				}
			}
			n.put(row.key, row.value)
			for _, r := range []*http.Request{show("GET", "/v2/", nil), basic("eve", annPassword), basic("Eve", annPassword)} {
				for _, act := range []auth.Action{auth.Pull, auth.Push, auth.Admin} {
					wantErr(t, act.String(), errAny(n.may(r, "team-a/x", act)), oci.ErrUnauthorized)
				}
			}
			if strings.HasPrefix(row.key, "auth/account") && !n.HasAccounts() {
				t.Error("open although somebody has an account")
			}
			if row.key == "auth/policy" {
				if !n.Immutable("team-a/x", "latest") {
					t.Error("a tag may move although that is not known")
				}
				if _, revision, err := n.Document(); !errors.Is(err, oci.ErrUnavailable) || revision == 0 {
					t.Errorf("the document: revision %d, %v", revision, err)
				}
				wantErr(t, "the administrator", n.may(basic("root", rootPassword), "team-a/x", auth.Push), nil)
			}
			if row.key == "auth/token-keys" {
				if _, err := n.get(t, "root", rootPassword, nil); !errors.Is(err, oci.ErrUnavailable) {
					t.Errorf("a token without keys that are understood: %v", err)
				}
				wantErr(t, "a token", n.may(bearer("a.b.c"), "x", auth.Pull), oci.ErrUnavailable)
			}
		})
	}
}

func TestClientCertificates(t *testing.T) {
	m, c := newAgreed(), morning()
	n := newNode(t, m, c, func(cfg *auth.Config) { cfg.Certificates = true })
	if !n.HasAccounts() {
		t.Error("open although certificates are accounts")
	}
	furnish(t, n)
	n.put("auth/account/broken", `{}`)
	without := newNode(t, m, c, nil)
	shows := func(name string, verified bool, until time.Duration) *http.Request {
		leaf := &x509.Certificate{Subject: pkix.Name{CommonName: name}, NotAfter: c.now().Add(until)}
		r := show(http.MethodGet, "/v2/", nil)
		r.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{leaf}}
		if verified {
			r.TLS.VerifiedChains = [][]*x509.Certificate{{leaf, {}}}
		}
		return r
	}
	withPassword := shows("root", true, time.Hour)
	withPassword.SetBasicAuth("bob", "wrong password")
	noLogin := func(r *http.Request) *http.Request {
		r.SetBasicAuth("", "")
		return r
	}
	for name, row := range map[string]struct {
		n    *node
		r    *http.Request
		want *oci.Error
	}{
		"an account of the mesh":           {n, shows("ann", true, time.Hour), nil},
		"an administrator":                 {n, shows("root", true, time.Hour), nil},
		"one that no account is of":        {n, shows("machine-7", true, time.Hour), oci.ErrUnauthorized},
		"not verified":                     {n, shows("root", false, time.Hour), oci.ErrUnauthorized},
		"expired since the handshake":      {n, shows("root", true, -time.Second), oci.ErrUnauthorized},
		"no name":                          {n, shows("", true, time.Hour), oci.ErrUnauthorized},
		"nobody's name":                    {n, shows("anonymous", true, time.Hour), oci.ErrUnauthorized},
		"everybody's name":                 {n, shows("*", true, time.Hour), oci.ErrUnauthorized},
		"a name with a zero byte":          {n, shows("root\x00.example", true, time.Hour), oci.ErrUnauthorized},
		"an account that is not read":      {n, shows("broken", true, time.Hour), oci.ErrUnauthorized},
		"an empty login beside it":         {n, noLogin(shows("ann", true, time.Hour)), nil},
		"an empty login, not verified":     {n, noLogin(shows("ann", false, time.Hour)), oci.ErrUnauthorized},
		"bad credentials beside it":        {n, withPassword, oci.ErrUnauthorized},
		"where certificates do not count":  {without, shows("root", true, time.Hour), oci.ErrUnauthorized},
		"a connection without certificate": {n, show(http.MethodGet, "https://x/", nil), oci.ErrUnauthorized},
	} {
		t.Run(name, func(t *testing.T) {
			wantErr(t, "push", row.n.may(row.r, "team-a/x", auth.Push), row.want)
		})
	}
	wantErr(t, "what every account may", n.may(shows("machine-7", true, time.Hour), "shared/x", auth.Pull), nil)
	ask := shows("root", true, time.Hour)
	ask.URL.Path, ask.URL.RawQuery = "/token", "scope=repository:team-a/x:push"
	given, err := n.ask(t, ask)
	if err != nil {
		t.Fatal(err)
	}
	for name, row := range map[string]struct {
		r    *http.Request
		want *oci.Error
	}{
		"with it":          {shows("root", true, time.Hour), nil},
		"with another one": {shows("machine-7", true, time.Hour), oci.ErrUnauthorized},
		"without it":       {show(http.MethodGet, "https://x/", nil), oci.ErrUnauthorized},
	} {
		row.r.Header.Set("Authorization", "Bearer "+given.Token)
		wantErr(t, "the token of a certificate, "+name, n.may(row.r, "team-a/x", auth.Push), row.want)
	}
	ask = shows("machine-7", true, time.Hour)
	ask.URL.Path, ask.URL.RawQuery = "/token", "scope=repository:team-a/x:push"
	ask.SetBasicAuth("ann", annPassword)
	login, err := n.ask(t, ask)
	if err != nil {
		t.Fatal(err)
	}
	work := shows("machine-7", true, time.Hour)
	work.Header.Set("Authorization", "Bearer "+login.Token)
	wantErr(t, "ann at a machine with a certificate", n.may(work, "team-a/x", auth.Push), nil)
	for _, name := range []string{"system:node:worker-1", "Ann Smith"} {
		wantErr(t, name+", what anybody may", n.may(shows(name, true, time.Hour), "public/x", auth.Pull), nil)
		wantErr(t, name+", what accounts may", n.may(shows(name, true, time.Hour), "shared/x", auth.Pull), oci.ErrUnauthorized)
	}
}

func TestAccountMayBeCalledOperator(t *testing.T) {
	n := house(t)
	if _, _, err := n.AddUser(t.Context(), "test", "operator", annPassword, false); err != nil {
		t.Fatal(err)
	}
	n.wantSession(t, n.beginSession(t, "operator", annPassword), true)
}

func TestWhatAddingAnAccountReports(t *testing.T) {
	n := house(t)
	n.block(t, "eve")
	expires := n.clock.now().Add(time.Hour)

	for name, isBlocked := range map[string]bool{"eve": true, "evelyn": false} {
		got, _, _, err := n.AddRobot(t.Context(), "test", name, expires.In(time.FixedZone("east", 3600)), false)

		if err != nil || got.Name != name || got.Blocked != isBlocked || got.Expires != expires.UTC() {
			t.Errorf("adding %s returns %+v, %v; want that name, blocked: %t, and the expiry %v", name, got, err, isBlocked, expires.UTC())
		}
	}

	got, _, err := n.AddUser(t.Context(), "test", "ann", annPassword, false)
	wantErrText(t, "adding a user again", err, "account ann already exists")
	if got.Blocked {
		t.Error("the refused account is reported as blocked, want it not blocked")
	}
}
