package cli

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/iotest"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// loginFixture is a machine without a node, and three meshes. In the texts of a test, these words stand for their
// addresses: TLS, whose CA is in ca.crt and copy.crt but not in other.crt; PLAIN, the default server; and OPEN, which has
// no accounts. ROOT stands for the working directory.
type loginFixture struct {
	t     *testing.T
	words *strings.Replacer
	stdin io.Reader

	mu   sync.Mutex
	sent []string // the credentials that the meshes have received, as "MESH ACCOUNT:PASSWORD[ changes OLD to NEW]"
}

func newLoginFixture(t *testing.T) *loginFixture {
	root := installService(t, map[string]string{})
	t.Setenv("FLOTILLA_DATA", filepath.Join(root, "missing"))
	f := &loginFixture{t: t, stdin: strings.NewReader("new\n")}
	words := []string{"ROOT", root}

	for _, name := range []string{"TLS", "PLAIN", "OPEN"} {
		server := httptest.NewUnstartedServer(f.newMesh(name))
		server.Config.ErrorLog = log.New(io.Discard, "", 0)
		if name == "TLS" {
			server.StartTLS()
			writeCertificate(t, "ca.crt", server.Certificate().Raw)
			writeCertificate(t, "copy.crt", server.Certificate().Raw)
		} else {
			server.Start()
		}
		t.Cleanup(server.Close)
		words = append(words, name, server.Listener.Addr().String())
	}
	f.words = strings.NewReplacer(words...)

	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	other, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{}, &x509.Certificate{}, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	writeCertificate(t, "other.crt", other)
	return f
}

func writeCertificate(t *testing.T, name string, der []byte) {
	t.Helper()
	if err := os.WriteFile(name, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600); err != nil {
		t.Fatal(err)
	}
}

// newMesh returns a node that accepts the passwords "old" and "new", but not for the account eve. Changes by the account
// slow do not reach every node.
func (f *loginFixture) newMesh(name string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		account, password, _ := r.BasicAuth()
		if r.Header.Get("Authorization") != "" {
			sent := name + " " + account + ":" + password
			var change admin.PasswordChange
			if json.NewDecoder(r.Body).Decode(&change) == nil {
				sent += " changes " + change.Old + " to " + change.New
			}
			f.mu.Lock()
			f.sent = append(f.sent, sent)
			f.mu.Unlock()
		}

		w.Header().Set("Content-Type", "application/json")
		isValid := account != "eve" && (password == "old" || password == "new")
		if !isValid && name != "OPEN" {
			w.WriteHeader(http.StatusUnauthorized)
			fmt.Fprint(w, `{"errors":[{"code":"UNAUTHORIZED","message":"wrong password"}]}`)
			return
		}
		fmt.Fprintf(w, `{"node":{"id":"a"},"everywhere":%t}`, account != "slow")
	}
}

func (f *loginFixture) expand(l savedLogins) savedLogins {
	expanded := savedLogins{Server: f.words.Replace(l.Server), Logins: map[string]savedLogin{}}
	for origin, login := range l.Logins {
		login.CA = f.words.Replace(login.CA)
		expanded.Logins[f.words.Replace(origin)] = login
	}
	return expanded
}

// loginCase is one run of login, logout or passwd.
type loginCase struct {
	before savedLogins
	env    map[string]string // by the names of flags
	args   string

	sent     []string
	after    savedLogins // ignored if the command fails, which must change nothing
	out      string      // ignored if empty
	warnings []string    // a part of each line on standard error
	err      string
}

func (f *loginFixture) check(c *cobra.Command, row loginCase) {
	t := f.t
	t.Helper()
	if err := f.expand(row.before).write(); err != nil {
		t.Fatal(err)
	}
	for name, value := range row.env {
		t.Setenv(EnvVarName(name), f.words.Replace(value))
	}

	out, warnings, err := f.run(c, row.args)

	if (err == nil) != (row.err == "") || !strings.Contains(fmt.Sprint(err), f.words.Replace(row.err)) {
		t.Errorf("%s %s returns %v, want the error %q", c.Name(), row.args, err, row.err)
	}
	if want := f.words.Replace(row.out); want != "" && !strings.Contains(out, want) {
		t.Errorf("%s %s prints %q, want %q", c.Name(), row.args, out, want)
	}
	hasPart := func(line, part string) bool { return strings.Contains(line, f.words.Replace(part)) }
	if !slices.EqualFunc(slices.Collect(strings.Lines(warnings)), row.warnings, hasPart) {
		t.Errorf("%s %s warns %q, want %q", c.Name(), row.args, warnings, row.warnings)
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	if !slices.Equal(f.sent, row.sent) {
		t.Errorf("%s %s sends %q, want %q", c.Name(), row.args, f.sent, row.sent)
	}
	want := f.expand(row.after)
	if row.err != "" {
		want = f.expand(row.before)
	}
	if got, err := readLogins(); err != nil || got.Server != want.Server || !maps.Equal(got.Logins, want.Logins) {
		t.Errorf("after %s %s, the saved logins are %+v, %v; want %+v", c.Name(), row.args, got, err, want)
	}
}

func (f *loginFixture) run(c *cobra.Command, args string) (out, warnings string, err error) {
	if flag := c.Flags().Lookup("server"); flag != nil {
		if err := flag.Value.Set(f.words.Replace("http://PLAIN")); err != nil { // replaces the default
			f.t.Fatal(err)
		}
	}
	var stdout, stderr strings.Builder
	c.SilenceErrors = true
	c.SilenceUsage = true
	c.SetIn(f.stdin)
	c.SetOut(&stdout)
	c.SetErr(&stderr)
	c.SetArgs(append([]string{}, strings.Fields(f.words.Replace(args))...))
	err = c.ExecuteContext(f.t.Context())
	return stdout.String(), stderr.String(), err
}

func checkLoginCases(t *testing.T, newCommand func() *cobra.Command, cases map[string]loginCase) {
	for name, row := range cases {
		t.Run(name, func(t *testing.T) { newLoginFixture(t).check(newCommand(), row) })
	}
}

// onlyLogin returns one login, whose server is the default.
func onlyLogin(origin string, login savedLogin) savedLogins {
	return savedLogins{Server: origin, Logins: map[string]savedLogin{origin: login}}
}

const asAnn = " --username ann --password-stdin"

func TestLoginSendsThePasswordOnlyToTheNamedServer(t *testing.T) {
	ann := savedLogin{Account: "ann", Password: "new"}
	atPlain := onlyLogin("http://PLAIN", ann)
	atTLS := onlyLogin("https://TLS", savedLogin{Account: "ann", Password: "new", CA: "ROOT/ca.crt"})
	toPlain := []string{"PLAIN ann:new"}
	toTLS := []string{"TLS ann:new"}

	checkLoginCases(t, LoginCommand, map[string]loginCase{
		"the argument":        {args: "https://TLS/v2/ --ca ca.crt" + asAnn, sent: toTLS, after: atTLS, out: "logged in to https://TLS as ann\n"},
		"the flag":            {args: "--server https://TLS --ca ca.crt --json" + asAnn, sent: toTLS, after: atTLS, out: `"https://TLS"`},
		"the variables":       {env: map[string]string{"server": "https://TLS", "ca": "ca.crt"}, args: asAnn, sent: toTLS, after: atTLS},
		"a port with TLS":     {args: "TLS --ca ca.crt" + asAnn, sent: toTLS, after: atTLS},
		"a port without TLS":  {args: "PLAIN --user ann --password-stdin", sent: toPlain, after: atPlain},
		"the wrong scheme":    {args: "http://TLS --ca ca.crt" + asAnn, err: "use https://"},
		"an account in a URL": {args: "http://ann:old@PLAIN --password-stdin", sent: toPlain, after: atPlain},
		"two accounts":        {args: "http://bob:old@PLAIN" + asAnn, sent: toPlain, after: atPlain},
		"the same flag":       {args: "http://PLAIN --server http://PLAIN" + asAnn, sent: toPlain, after: atPlain},
		"another flag":        {args: "http://PLAIN --server http://OPEN" + asAnn, sent: toPlain, after: atPlain, warnings: []string{"--server is ignored"}},
		"another variable": {
			env: map[string]string{"server": "http://OPEN"}, args: "http://PLAIN" + asAnn,
			sent: toPlain, after: atPlain, warnings: []string{"commands still go to http://OPEN"},
		},
		"a secret file": {args: "--secret-file srv/mesh.secret" + asAnn, sent: toPlain, after: atPlain},
		"not the server of the last login": {
			before: atTLS, args: asAnn, sent: toPlain,
			after: savedLogins{Server: "http://PLAIN", Logins: map[string]savedLogin{"http://PLAIN": ann, "https://TLS": atTLS.Logins["https://TLS"]}},
		},
		"not the last login":      {before: atTLS, err: "--username is required"},
		"--plaintext is saved":    {args: "--plaintext" + asAnn, sent: toPlain, after: onlyLogin("http://PLAIN", savedLogin{Account: "ann", Password: "new", Plaintext: true})},
		"a refused account":       {before: atPlain, args: "--username eve --password-stdin", sent: []string{"PLAIN eve:new"}, err: "wrong password"},
		"a mesh without accounts": {args: "http://OPEN" + asAnn, err: "has no accounts"},
		"two servers":             {args: "http://PLAIN http://OPEN" + asAnn, err: "one server at most"},
		"no host":                 {args: "http://" + asAnn, err: "the server must be"},
		"an invalid port":         {args: "http://PLAIN:x" + asAnn, err: "the server must be"},
		"an unescaped password":   {args: "http://ann:a/b@PLAIN" + asAnn, err: "percent-encode"},
	})
}

func TestWhenLoginUsesTheSavedPassword(t *testing.T) {
	old := savedLogins{Logins: map[string]savedLogin{"http://PLAIN": {Account: "ann", Password: "old", Plaintext: true}}}
	switched := savedLogins{Server: "http://PLAIN", Logins: old.Logins}
	sendsOld := []string{"PLAIN ann:old"}

	checkLoginCases(t, LoginCommand, map[string]loginCase{
		"no account":            {before: old, args: "PLAIN", sent: sendsOld, after: switched},
		"the same account":      {before: old, args: "PLAIN --username ann", sent: sendsOld, after: switched},
		"a password in the URL": {before: old, args: "http://ann:new@PLAIN/path", sent: sendsOld, after: switched},
		"a secret file":         {before: old, args: "PLAIN --secret-file srv/mesh.secret", sent: sendsOld, after: switched},
		"a longer account":      {before: old, args: "PLAIN --username anna", err: "no terminal"},
		"a new password": {
			before: old, args: "PLAIN" + asAnn,
			sent: []string{"PLAIN ann:new"}, after: onlyLogin("http://PLAIN", savedLogin{Account: "ann", Password: "new"}),
		},
		"another account": {
			before: old, args: "PLAIN --username bob --password-stdin",
			sent: []string{"PLAIN bob:new"}, after: onlyLogin("http://PLAIN", savedLogin{Account: "bob", Password: "new"}),
			warnings: []string{"this replaces the saved login of ann"},
		},
		"a refused password": {
			before: onlyLogin("http://PLAIN", savedLogin{Account: "ann", Password: "stale"}), args: "PLAIN",
			sent: []string{"PLAIN ann:stale"}, err: "the saved login of ann failed",
		},
	})
}

func TestWhenLoginTrustsTheSavedCA(t *testing.T) {
	const untrusted = "unknown authority"
	login := func(password, ca string) savedLogins {
		return onlyLogin("https://TLS", savedLogin{Account: "ann", Password: password, CA: ca})
	}
	saved := login("old", "ROOT/ca.crt")
	otherCA := map[string]string{"ca": "other.crt"}
	sendsNew := []string{"TLS ann:new"}
	overridden := []string{"FLOTILLA_CA takes precedence"}

	checkLoginCases(t, LoginCommand, map[string]loginCase{
		"the saved password":        {before: saved, args: "TLS", sent: []string{"TLS ann:old"}, after: saved},
		"a new password":            {before: saved, args: "TLS" + asAnn, sent: sendsNew, after: login("new", "ROOT/ca.crt")},
		"a variable with a bad CA":  {before: saved, env: otherCA, args: "TLS", sent: []string{"TLS ann:old"}, after: saved, warnings: overridden},
		"a variable with a good CA": {before: saved, env: map[string]string{"ca": "copy.crt"}, args: "TLS" + asAnn, sent: sendsNew, after: login("new", "ROOT/copy.crt")},
		"a flag with a bad CA":      {before: saved, args: "TLS --ca other.crt" + asAnn, err: untrusted},
		"a missing file":            {before: saved, env: map[string]string{"ca": "missing.crt"}, args: "TLS" + asAnn, err: "missing.crt"},
		"no saved CA":               {before: login("old", ""), env: otherCA, args: "TLS" + asAnn, err: untrusted},
		"a bad saved CA":            {before: login("old", "ROOT/other.crt"), args: "TLS", err: untrusted},
		"the CA of another server":  {before: onlyLogin("https://PLAIN", saved.Logins["https://TLS"]), args: "TLS" + asAnn, err: untrusted},
		"the CA of another scheme":  {before: onlyLogin("http://TLS", saved.Logins["https://TLS"]), args: "TLS" + asAnn, err: untrusted},
	})
}

func TestOnlyAnotherSavedCAReplacesThatOfTheVariable(t *testing.T) {
	f := newLoginFixture(t)
	c := new(cobra.Command)
	c.SetContext(t.Context())

	for _, row := range []struct{ saved, ca, source string }{
		{"ca.crt", "ca.crt", ""},
		{"other.crt", "other.crt", "FLOTILLA_CA"},
		{"", "other.crt", "FLOTILLA_CA"}, // not the system's authorities
	} {
		r := Remote{Server: f.words.Replace("https://TLS"), CA: "other.crt", caSource: "FLOTILLA_CA", login: &savedLogin{Account: "ann", Password: "new"}}

		err := r.verifyLoginWithFallbackCA(c, row.saved)

		if r.CA != row.ca || r.caSource != row.source || (err == nil) != (row.ca == "ca.crt") {
			t.Errorf("with the saved CA %q, a login trusts %q from %q, and returns %v; want %q from %q", row.saved, r.CA, r.caSource, err, row.ca, row.source)
		}
	}
}

func TestLoginWithAnotherSpellingLeavesNoOldPassword(t *testing.T) {
	installService(t, map[string]string{})
	simnet.RunSimulated(t, func(t *testing.T) { // needs the default port
		service := simnet.Of(t).StartService("http/1.1", new(loginFixture).newMesh("TLS"))
		origin := service.URL + ":443"
		if err := onlyLogin(origin, savedLogin{Account: "ann", Password: "old", CA: service.CAFile}).write(); err != nil {
			t.Fatal(err)
		}
		r := newSimulatedRemote(t, service)
		r.serverSource = sourceArgument
		c := new(cobra.Command)
		c.SetContext(t.Context())
		c.SetIn(strings.NewReader("new\n"))

		if err := r.logIn(c, "ann", true); err != nil {
			t.Fatal(err)
		}
		if err := r.saveLogin(); err != nil {
			t.Fatal(err)
		}

		want := onlyLogin(origin, savedLogin{Account: "ann", Password: "new", CA: service.CAFile})
		if got, err := readLogins(); err != nil || !maps.Equal(got.Logins, want.Logins) {
			t.Errorf("after a login to %s, the saved logins are %+v, %v; want %+v", service.URL, got, err, want)
		}
	})
}

// The context is cancelled, so nothing is sent here.
func TestPasswordIsReadOnlyForASafeTransport(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	errRead := errors.New("the password was read")

	for _, row := range []struct {
		remote Remote
		origin string
		want   error
	}{
		{Remote{Server: "a.test"}, "https://a.test", errRead},
		{Remote{Server: "a.test", plaintext: true}, "http://a.test", errRead},
		{Remote{Server: "http://a.test"}, "http://a.test", errPlaintextPassword},
		{Remote{Server: "http://a.test", plaintext: true}, "http://a.test", errRead},
	} {
		c := new(cobra.Command)
		c.SetContext(ctx)
		c.SetIn(iotest.ErrReader(errRead))
		r := row.remote

		err := r.enterLogin(c, "ann", true)

		if !errors.Is(err, row.want) || r.Server != row.origin {
			t.Errorf("a login to %s (--plaintext: %t) goes to %s, and returns %v; want %s and %v", row.remote.Server, r.plaintext, r.Server, err, row.origin, row.want)
		}
	}
}

func TestLogoutRemovesOnlyTheNamedLogin(t *testing.T) {
	ann := savedLogin{Account: "ann", Password: "old"}
	bob := savedLogin{Account: "bob", Password: "old"}
	both := savedLogins{Server: "https://a.test", Logins: map[string]savedLogin{"https://a.test": ann, "https://a.test:5000": bob}}
	onlyAnn := onlyLogin("https://a.test", ann)
	onlyBob := savedLogins{Logins: map[string]savedLogin{"https://a.test:5000": bob}}

	checkLoginCases(t, LogoutCommand, map[string]loginCase{
		"the last login":                   {before: both, after: onlyBob, out: "logged out of https://a.test\n"},
		"another spelling":                 {before: both, args: "A.test:443 --json", after: onlyBob, out: `"ann"`},
		"another port":                     {before: both, args: "a.test:5000", after: onlyAnn},
		"the variable":                     {before: both, env: map[string]string{"server": ` "a.test:5000" `}, after: onlyAnn},
		"an empty variable":                {before: both, env: map[string]string{"server": ""}, after: onlyBob},
		"the argument before the variable": {before: both, env: map[string]string{"server": "a.test"}, args: "a.test:5000", after: onlyAnn},
		"another scheme":                   {before: both, args: "http://a.test", err: "not logged in to http://a.test (from the argument)"},
		"no default":                       {before: onlyBob, err: "not logged in to a default server"},
		"two servers":                      {before: both, args: "a.test a.test:5000", err: "one server at most"},
		"a secret remains": {
			before: both, env: map[string]string{"secret-file": "srv/mesh.secret"},
			after: onlyBob, warnings: []string{"commands still use"},
		},
	})
}

func TestDamagedLoginsAreNotOverwritten(t *testing.T) {
	const damaged = `{"server":"http://PLAIN","logins":{"http://PLAIN":{"account":"ann"},"https://a.test":1}}`
	for name, change := range map[string]func(*loginFixture) error{
		"login": func(f *loginFixture) error {
			_, _, err := f.run(LoginCommand(), asAnn)
			return err
		},
		"logout": func(f *loginFixture) error {
			_, _, err := f.run(LogoutCommand(), "")
			return err
		},
		"passwd": func(f *loginFixture) error {
			_, _, err := f.run(PasswordCommand(), "--server http://ann:old@PLAIN --password-stdin")
			return err
		},
		"saving a verified login": func(*loginFixture) error { return (&Remote{login: &savedLogin{}}).saveLogin() },
		"saving a new password": func(f *loginFixture) error {
			return updateSavedPassword(f.words.Replace("http://PLAIN"), "ann", "new")
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newLoginFixture(t)
			text := f.words.Replace(damaged)
			file, err := loginsFile()
			if err := cmp.Or(err, savedLogins{}.write(), os.WriteFile(file, []byte(text), 0o600)); err != nil {
				t.Fatal(err)
			}

			err = change(f)

			after, _ := os.ReadFile(file)
			if !strings.Contains(fmt.Sprint(err), "delete the file") || string(after) != text || len(f.sent) > 0 {
				t.Errorf("with a damaged file, %s returns %v, sends %q and leaves %s; want an error, nothing sent and no change", name, err, f.sent, after)
			}
		})
	}
}

func TestRefusedLoginNamesASpaceAroundThePassword(t *testing.T) {
	for line, isNamed := range map[string]bool{"new \r\n": true, " new\n": true, "n w\r\n": false} {
		f := newLoginFixture(t)
		f.stdin = strings.NewReader(line)

		_, _, err := f.run(LoginCommand(), "http://PLAIN"+asAnn)

		if err == nil || strings.Contains(err.Error(), "with a space") != isNamed {
			t.Errorf("a login with %q returns %v, want a refusal that names a space: %t", line, err, isNamed)
		}
	}
}
