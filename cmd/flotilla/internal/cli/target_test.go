package cli

import (
	"strings"
	"testing"
)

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

func TestEachServerGetsOnlyItsOwnCredentials(t *testing.T) {
	type connection struct {
		server, account, password, ca string
		hasToken, allowsPlaintext     bool
	}
	installService(t, map[string]string{})
	saved := savedLogins{
		Server: "https://first.test",
		Logins: map[string]savedLogin{
			"https://first.test": {Account: "ann", Password: "one", CA: "first.crt"},
			"http://second.test": {Account: "bob", Password: "two", Plaintext: true},
		},
	}
	if err := saved.write(); err != nil {
		t.Fatal(err)
	}

	ann := connection{server: "https://first.test", account: "ann", password: "one", ca: "first.crt"}
	for args, want := range map[string]connection{
		"":                                 ann,
		"--server first.test":              ann,
		"--server https://first.test":      ann,
		"--ca own.crt":                     {server: ann.server, account: "ann", password: "one", ca: "own.crt"},
		"--plaintext":                      {server: ann.server, account: "ann", password: "one", ca: ann.ca, allowsPlaintext: true},
		"--server second.test":             {server: "http://second.test", account: "bob", password: "two", allowsPlaintext: true},
		"--server http://first.test":       {server: "http://first.test", hasToken: true},
		"--server https://cy:3@first.test": {server: "https://cy:3@first.test", ca: ann.ca},
		"--secret-file absent":             {server: "http://127.0.0.1:5000", hasToken: true},

		"--secret-file absent --server https://cy:3@first.test": {server: "https://cy:3@first.test", hasToken: true},
	} {
		r := parseRemote(t, args)

		c := r.ClientConfig()

		got := connection{c.Server, c.Account, c.Password, r.CA, c.Token != nil, c.AllowPlaintext}
		if got != want {
			t.Errorf("with %q, a command connects with %+v, want %+v", args, got, want)
		}
	}
}

func TestSwitchServerLeavesTheLocalNodeForTheNamedHost(t *testing.T) {
	installService(t, map[string]string{localSecretFile: ""})
	if err := (savedLogins{Server: "https://first.test"}).write(); err != nil {
		t.Fatal(err)
	}
	r := parseRemote(t, "")

	r.SwitchServer("other.test", false)

	if r.Server != "other.test" || r.NeedsTLSProbe {
		t.Errorf("the server is %s, and a probe may turn verification off: %t; want other.test and no probe", r.Server, r.NeedsTLSProbe)
	}
}

func TestLastLoginIsNamedAsTheSourceOfTheServer(t *testing.T) {
	installService(t, map[string]string{})
	if err := (savedLogins{Server: "https://first.test"}).write(); err != nil {
		t.Fatal(err)
	}

	if got := parseRemote(t, "").describeTarget().ServerSource; got != sourceLogin {
		t.Errorf("the server is from %s, want %s", got, sourceLogin)
	}
}

func TestWarningOfALoginThatTheSecretOverrides(t *testing.T) {
	const server = "http://127.0.0.1:5000"
	const secretFile = "lib/mesh.secret"
	installService(t, map[string]string{})
	for _, row := range []struct {
		lastLogin, serverSource, secretSource string
		warns                                 bool
	}{
		{"https://first.test", "", "", true},
		{"https://first.test", "--server", "", false},
		{"https://first.test", "", "--secret-file", false},
		{server, "", "", false},
		{"", "", "", false},
	} {
		if err := (savedLogins{Server: row.lastLogin}).write(); err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		r := Remote{Server: server, SecretFile: secretFile, serverSource: row.serverSource, secretSource: row.secretSource}
		r.warnings = &warningPrinter{out: &out}

		err := r.chooseTarget()

		if err != nil || r.Server != server || strings.Contains(out.String(), secretFile) != row.warns {
			t.Errorf("%+v: got the server %s, %v and the warning %q; want %s", row, r.Server, err, &out, server)
		}
	}
}

func TestVariablesDoNotWeakenTheTransport(t *testing.T) {
	installService(t, map[string]string{})
	t.Setenv(EnvVarName("plaintext"), "true")
	t.Setenv(EnvVarName("insecure-tls"), "true")

	r := parseRemote(t, "--server https://a.test")

	if r.plaintext || r.Insecure {
		t.Errorf("with their variables set, --plaintext is %t and --insecure-tls is %t; want false for both", r.plaintext, r.Insecure)
	}
}

func TestLoginOfAnotherServerReplacesANamedSecret(t *testing.T) {
	installService(t, map[string]string{})
	if err := onlyLogin("https://b.test", savedLogin{Account: "ann", Password: "old"}).write(); err != nil {
		t.Fatal(err)
	}
	r := parseRemote(t, "--server https://a.test --secret-file srv/mesh.secret")

	r.SwitchServer("b.test", false)

	if config := r.ClientConfig(); config.Account != "ann" || config.Token != nil {
		t.Errorf("after a switch to b.test, the account is %q, and the secret is used: %t; want ann and false", config.Account, config.Token != nil)
	}
}
