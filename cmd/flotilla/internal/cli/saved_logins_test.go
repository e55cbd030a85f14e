package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"testing"
)

func TestLoginIsFoundOnlyForItsOwnOrigin(t *testing.T) {
	for _, row := range []struct {
		saved, server string
		isFound       bool
	}{
		{"https://a.test", "https://a.test", true},
		{"https://a.test", "https://A.test/v2/", true},
		{"https://a.test", "a.test", true},
		{"https://a.test", "https://a.test:443", true},
		{"https://a.test:443", "https://a.test", true},
		{"http://a.test", "a.test:80", true},
		{"http://a.test:80", "http://a.test", true},
		{"https://a.test", "http://a.test", false},
		{"http://a.test", "https://a.test", false},
		{"https://a.test", "https://a.test:80", false},
		{"http://a.test", "http://a.test:443", false},
		{"https://a.test", "https://a.test:4430", false},
		{"https://a.test", "https://a.test.other.test", false},
		{"https://a.test", "https://a.test@other.test", false},
		{"https://a.test", "https://a.test:port", false},
		{"https://http:", "http://a.test", false},
	} {
		all := savedLogins{Logins: map[string]savedLogin{row.saved: {Account: "ann"}}}

		origin, login := all.find(row.server)

		if (login != nil) != row.isFound || (origin == row.saved) != row.isFound {
			t.Errorf("with a login to %s, %s has the login %v of %q; want one: %t", row.saved, row.server, login, origin, row.isFound)
		}
	}
}

// writeLoginsText replaces the file of saved logins with text, and returns its name.
func writeLoginsText(t *testing.T, text string) string {
	t.Helper()
	file, err := loginsFile()
	if err := cmp.Or(err, savedLogins{}.write(), os.WriteFile(file, []byte(text), 0o600)); err != nil {
		t.Fatal(err)
	}
	return file
}

func TestWhichFilesCountAsNoLogins(t *testing.T) {
	withText := func(text string) func(*testing.T) {
		return func(t *testing.T) { writeLoginsText(t, text) }
	}
	for name, row := range map[string]struct {
		prepare   func(*testing.T)
		isRefused bool
	}{
		"no file":         {prepare: func(*testing.T) {}},
		"an empty object": {prepare: withText(`{}`)},
		"null logins":     {prepare: withText(`{"logins":null}`)},
		"an empty file":   {prepare: withText(""), isRefused: true},
		"a torn file":     {prepare: withText(`{"logins":{`), isRefused: true},
	} {
		t.Run(name, func(t *testing.T) {
			installService(t, map[string]string{})
			row.prepare(t)

			all, err := readLogins()

			if (err != nil) != row.isRefused || all.Logins == nil || len(all.Logins) > 0 {
				t.Errorf("reading %s returns %#v and %v, want an empty map and an error: %t", name, all.Logins, err, row.isRefused)
			}
			if row.isRefused && !strings.Contains(fmt.Sprint(err), "logins.json") {
				t.Errorf("reading %s returns %v, want the file's name in it", name, err)
			}
		})
	}
}

func TestUnreadableLoginsAreRefusedWithTheCause(t *testing.T) {
	installService(t, map[string]string{})
	file, err := loginsFile()
	if err := cmp.Or(err, os.MkdirAll(file, 0o700)); err != nil {
		t.Fatal(err)
	}

	_, err = readLogins()

	if !errors.As(err, new(*fs.PathError)) {
		t.Errorf("reading the logins from a directory returns %v, want the error of the file system", err)
	}
}

func TestSavedServersAreListedInOrder(t *testing.T) {
	installService(t, map[string]string{})
	writeLoginsText(t, `{"logins":{"https://b.test":{},"https://c.test":{},"https://a.test":{}}}`)

	servers, err := ListSavedServers()

	if want := []string{"https://a.test", "https://b.test", "https://c.test"}; err != nil || !slices.Equal(servers, want) {
		t.Errorf("listing three saved logins returns %q and %v, want %q", servers, err, want)
	}
}

func TestLoginIsUsedOnlyForItsOwnAccount(t *testing.T) {
	for _, row := range []struct {
		login *savedLogin
		want  bool
	}{
		{&savedLogin{Account: "ann"}, true},
		{&savedLogin{Account: "anna"}, false},
		{nil, false},
	} {
		r := Remote{login: row.login}

		if got := r.UsesLoginOf("ann"); got != row.want {
			t.Errorf("with the login %v, UsesLoginOf(ann) is %t, want %t", row.login, got, row.want)
		}
	}
}
