package cli

import (
	"context"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestLoginMovesNoScript: a login elsewhere has no command ask another mesh that finds a
// secret.
func TestLoginMovesNoScript(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("XDG_CONFIG_HOME", dir)
	t.Setenv("HOME", dir)
	const here, elsewhere = "http://127.0.0.1:5000", "https://registry.example"
	if err := (savedLogins{Server: elsewhere, Logins: map[string]savedLogin{elsewhere: {Account: "ann"}}}).write(); err != nil {
		t.Fatal(err)
	}
	secret := filepath.Join(dir, "mesh.secret")
	for _, there := range []bool{false, true} {
		if there {
			if err := os.WriteFile(secret, []byte("a secret"), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		var said strings.Builder
		r := Remote{Server: here, SecretFile: secret, warnings: &warningPrinter{out: &said}}
		err := r.chooseTarget()
		if strings.Contains(said.String(), "your login to "+elsewhere+" is not used") != there {
			t.Errorf("with a secret: %v; it says %q", there, said.String())
		}
		if want := map[bool]string{false: elsewhere, true: here}[there]; err != nil || r.Server != want || (r.login == nil) != there {
			t.Errorf("with a secret: %v; asks %s as %v, %v; want %s", there, r.Server, r.login, err, want)
		}
	}
}

// TestPasswordInURL: a change is not sent where others could read the password, which the
// URL has no flag to allow. Nothing is sent here.
func TestPasswordInURL(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	r := Remote{Server: "http://ann:secret@registry.example", SecretFile: "none"}
	if err := r.Client().CollectGarbage(ctx); err == nil || !strings.Contains(err.Error(), "plain HTTP") || strings.Contains(err.Error(), "secret@") {
		t.Errorf("got %v", err)
	}
}

// TestPrivate: a password goes over plain HTTP to this machine alone, unless that was
// asked for. Nothing is sent here.
func TestPrivate(t *testing.T) {
	for _, row := range []struct {
		server    string
		plaintext bool
		good      bool
	}{
		{"https://registry.example", false, true},
		{"http://127.0.0.1:5000", false, true},
		{"http://localhost:5000", false, true},
		{"http://registry.example", false, false},
		{"http://registry.example", true, true},
	} {
		u, err := url.Parse(row.server)
		if err != nil {
			t.Fatal(err)
		}
		if err := (&Remote{plaintext: row.plaintext}).CheckPasswordTransport(u); (err == nil) != row.good {
			t.Errorf("%+v: %v", row, err)
		}
	}
}

// TestLoginUsesTLS: the server may be named as docker names it.
func TestLoginUsesTLS(t *testing.T) {
	for server, want := range map[string]string{
		"registry.example:5000": "https://registry.example:5000", "localhost:5000": "localhost:5000", "http://registry.example": "http://registry.example",
		"registry.example:port": "registry.example:port",
	} {
		if got := (&Remote{Server: server}).serverWithDefaultTLS(); got != want {
			t.Errorf("%s is asked as %s", server, got)
		}
	}
}
