package cli

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"strings"
	"testing"
	"testing/iotest"
)

func TestPasswordChangeUpdatesOnlyItsOwnSavedLogin(t *testing.T) {
	logins := func(atPlain, atTLS string) savedLogins {
		return savedLogins{Server: "http://PLAIN", Logins: map[string]savedLogin{
			"http://PLAIN": {Account: "ann", Password: atPlain, Plaintext: true},
			"https://TLS":  {Account: "ann", Password: atTLS, CA: "ROOT/ca.crt"},
		}}
	}
	old := logins("old", "old")
	newAtPlain := logins("new", "old")
	newAtTLS := logins("old", "new")
	toPlain := []string{"PLAIN ann:old changes old to new"}
	toTLS := []string{"TLS ann:old changes old to new"}
	changed := []string{"the password of ann was changed"}
	const stdin = " --password-stdin"

	checkLoginCases(t, PasswordCommand, map[string]loginCase{
		"the last login":  {before: old, args: stdin, sent: toPlain, after: newAtPlain, warnings: changed},
		"the flag":        {before: old, args: "--server TLS --json" + stdin, sent: toTLS, after: newAtTLS, out: "{"},
		"the variable":    {before: old, env: map[string]string{"server": "https://TLS"}, args: stdin, sent: toTLS, after: newAtTLS, warnings: changed},
		"another CA":      {before: old, env: map[string]string{"ca": "other.crt"}, args: "--server TLS" + stdin, err: "unknown authority"},
		"a secret file":   {before: old, args: "--secret-file srv/mesh.secret" + stdin, sent: toPlain, after: newAtPlain, warnings: changed},
		"no saved login":  {before: old, args: "--server http://OPEN" + stdin, err: "you are not logged in"},
		"no terminal":     {before: old, warnings: []string{"Enter the new password of ann."}, err: "no terminal"},
		"an argument":     {before: old, args: "bob" + stdin, err: "bob"},
		"a malformed URL": {before: old, args: "--server http://ann:a/b@PLAIN" + stdin, err: "percent-encode"},
		"the same account in the URL": {
			before: logins("stale", "old"), args: "--server http://ann:old@PLAIN" + stdin,
			sent: toPlain, after: newAtPlain, warnings: changed,
		},
		"a longer account in the URL": {
			before: old, args: "--server http://anna:old@PLAIN" + stdin,
			sent: []string{"PLAIN anna:old changes old to new"}, after: old, warnings: []string{"the password of anna was changed"},
		},
		"another server in the URL": {
			before: old, args: "--server http://ann:old@OPEN" + stdin,
			sent: []string{"OPEN ann:old changes old to new"}, after: old, warnings: changed,
		},
		"a refused change": {
			before: logins("stale", "old"), args: stdin,
			sent: []string{"PLAIN ann:stale changes stale to new"}, err: "wrong password",
		},
	})
}

func TestPasswordIsSavedBeforeEveryNodeHasIt(t *testing.T) {
	f := newLoginFixture(t)
	if err := f.expand(onlyLogin("http://PLAIN", savedLogin{Account: "slow", Password: "old"})).write(); err != nil {
		t.Fatal(err)
	}

	_, _, err := f.run(PasswordCommand(), "--password-stdin")

	all, readErr := readLogins()
	if got := all.Logins[all.Server].Password; !strings.Contains(fmt.Sprint(err), "not yet applied on every node") || got != "new" {
		t.Errorf("a change that some nodes lack returns %v, and leaves the password %q, %v; want an error that says so, and the new password", err, got, readErr)
	}
}

func TestPasswordThatCannotBeReadIsNotSent(t *testing.T) {
	f := newLoginFixture(t)
	f.stdin = io.MultiReader(strings.NewReader("ne"), iotest.ErrReader(errors.New("broken input")))

	f.check(PasswordCommand(), loginCase{
		before: onlyLogin("http://PLAIN", savedLogin{Account: "ann", Password: "old"}),
		args:   "--password-stdin",
		err:    "broken input",
	})
}

// hookReader is an empty reader that calls itself at each Read.
type hookReader func()

func (hook hookReader) Read([]byte) (int, error) {
	hook()
	return 0, io.EOF
}

func TestPasswordChangeRespectsWhatWasSavedDuringThePrompt(t *testing.T) {
	for name, row := range map[string]struct {
		text    string
		want    map[string]savedLogin
		wantErr string
	}{
		"a logout":        {text: `{}`},
		"another account": {text: `{"logins":{"http://PLAIN":{"account":"bob"}}}`, want: map[string]savedLogin{"http://PLAIN": {Account: "bob"}}},
		"a damaged file":  {text: `{`, wantErr: "the password was changed, but the saved login has the old one"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newLoginFixture(t)
			writeLoginsText(t, f.words.Replace(`{"logins":{"http://PLAIN":{"account":"ann","password":"old"}}}`))
			f.stdin = io.MultiReader(hookReader(func() { writeLoginsText(t, f.words.Replace(row.text)) }), f.stdin)

			_, _, err := f.run(PasswordCommand(), "--password-stdin")

			if (err == nil) != (row.wantErr == "") || !strings.Contains(fmt.Sprint(err), row.wantErr) {
				t.Errorf("passwd with %s during its prompt returns %v, want the error %q", name, err, row.wantErr)
			}
			got, _ := readLogins() // a damaged file has no logins
			if want := f.expand(savedLogins{Logins: row.want}); !maps.Equal(got.Logins, want.Logins) {
				t.Errorf("passwd with %s during its prompt leaves the logins %+v, want %+v", name, got.Logins, want.Logins)
			}
		})
	}
}

func TestMalformedURLHasNoCredentials(t *testing.T) {
	r := Remote{Server: "https://ann:old@a.test:port"}

	if account, password := r.findOwnCredentials(); account != "" || password != "" {
		t.Errorf("%s has the credentials %q and %q, want none", r.Server, account, password)
	}
}
