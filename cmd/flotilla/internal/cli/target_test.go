package cli

import "testing"

func TestSwitchServerCarriesNothingOfALoginToAnotherServer(t *testing.T) {
	installService(t, map[string]string{})
	saved := savedLogins{
		Server: "http://first.test",
		Logins: map[string]savedLogin{
			"http://first.test":   {Account: "ann", CA: "first.crt", Plaintext: true},
			"https://second.test": {Account: "bob", CA: "second.crt"},
			"http://third.test":   {Account: "cy", Plaintext: true},
		},
	}
	if err := saved.write(); err != nil {
		t.Fatal(err)
	}

	for _, row := range []struct {
		args, host  string
		keepsSecret bool
		want        savedLogin
	}{
		{"", "other.test", false, savedLogin{}},
		{"", "other.test", true, savedLogin{}},
		{"", "second.test", false, savedLogin{Account: "bob", CA: "second.crt"}},
		{"", "third.test", false, savedLogin{Account: "cy", Plaintext: true}},
		{"--ca own.crt", "other.test", false, savedLogin{CA: "own.crt"}},
		{"--server second.test --plaintext", "other.test", false, savedLogin{Plaintext: true}},
	} {
		r := parseRemote(t, row.args)

		r.SwitchServer(row.host, row.keepsSecret)

		config := r.ClientConfig()
		got := savedLogin{Account: config.Account, CA: r.CA, Plaintext: config.AllowPlaintext}
		if got != row.want {
			t.Errorf("with %q, a switch to %s connects with %+v, want %+v", row.args, row.host, got, row.want)
		}
	}
}

func TestSwitchServerKeepsTheSecretOnlyIfAsked(t *testing.T) {
	installService(t, map[string]string{})
	for _, keepsSecret := range []bool{true, false} {
		r := parseRemote(t, "--secret-file srv/mesh.secret")

		r.SwitchServer("other.test", keepsSecret)

		if hasToken := r.ClientConfig().Token != nil; hasToken != keepsSecret {
			t.Errorf("after a switch with keepsSecret=%t, requests have a token: %t, want %t", keepsSecret, hasToken, keepsSecret)
		}
	}
}
