package cli

import "testing"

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
