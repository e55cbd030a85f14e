package cli

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/client"
)

// recorder is an HTTP client that answers every request itself.
type recorder struct{ authorization string }

func (r *recorder) Do(req *http.Request) (*http.Response, error) {
	r.authorization = req.Header.Get("Authorization")
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader("{}"))}, nil
}

// TestTokenInPlainText: the operator's token is not made for a request that others could read
// in transit. No request is sent here.
func TestTokenInPlainText(t *testing.T) {
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte(strings.Repeat("QUFB", 11)), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, row := range []struct {
		url       string
		plaintext bool
		signed    bool
	}{
		{"http://node.example:5000/", false, false},
		{"http://192.0.2.1:5000/", false, false},
		{"http://192.0.2.1:5000/", true, true},
		{"https://node.example/", false, true},
		{"http://localhost:5000/", false, true},
		{"http://[::1]:5000/", false, true},
	} {
		r := Remote{Server: row.url, SecretFile: secret, plaintext: row.plaintext}
		config, sent := r.ClientConfig(), new(recorder)
		config.HTTPClient = sent
		err := client.New(config).CollectGarbage(t.Context())
		if (row.signed && err != nil) || (!row.signed && (!errors.As(err, new(UsageError)) || !strings.Contains(err.Error(), "--plaintext"))) {
			t.Errorf("%s: error %v", row.url, err)
		}
		if signed := sent.authorization != ""; signed != row.signed {
			t.Errorf("%s: signed %v, want %v", row.url, signed, row.signed)
		}
	}
}

// TestSecretHere: on a machine where a package runs the node, the commands find its secret.
func TestSecretHere(t *testing.T) {
	dir := t.TempDir()
	file := func(name string) string {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		return filepath.Join(dir, name)
	}
	own, service, none := file("own"), file("service"), filepath.Join(dir, "none")
	for _, row := range [][3]string{{own, service, own}, {none, service, service}, {own, none, own}, {none, none + "2", none}} {
		if got := LocalOrServicePath(row[0], row[1]); got != row[2] {
			t.Errorf("%s, or %s: %s", row[0], row[1], got)
		}
	}
}

// TestOwnNodeWithTLS: on the machine of a node, commands need no flags when it uses TLS.
func TestOwnNodeWithTLS(t *testing.T) {
	s := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte(`{"node":{"id":"1","name":"a"}}`))
	}))
	defer s.Close()
	r := Remote{Server: strings.Replace(s.URL, "https", "http", 1), NeedsTLSProbe: true}
	if got, err := r.Client().Status(t.Context()); err != nil || got.Node.Name != "a" {
		t.Errorf("%+v: %v", got.Node, err)
	}
}

func TestPasswordCrossesTheNetworkInPlainTextOnlyIfAllowed(t *testing.T) {
	for _, row := range []struct {
		remote    Remote
		isAllowed bool
	}{
		{Remote{Server: "http://a.test"}, false},
		{Remote{Server: "https://a.test"}, true},
		{Remote{Server: "http://a.test", plaintext: true}, true},
		{Remote{Server: "http://a.test", localAddress: "a.test"}, true},
		{Remote{Server: "http://a.test", localAddress: "b.test"}, false},
	} {
		u, err := url.Parse(row.remote.Server)
		if err != nil {
			t.Fatal(err)
		}

		if err := row.remote.CheckPasswordTransport(u); (err == nil) != row.isAllowed {
			t.Errorf("a password for %+v: got %v, want it allowed: %t", row.remote, err, row.isAllowed)
		}
		if got, want := row.remote.ClientConfig().AllowPlaintext, row.isAllowed && u.Scheme == "http"; got != want {
			t.Errorf("the client of %+v allows plain text: %t, want %t", row.remote, got, want)
		}
	}
}

func TestOnlyTheProbeOfTheDefaultServerSkipsVerification(t *testing.T) {
	handler := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte("{}")) })
	withTLS := httptest.NewTLSServer(handler)
	defer withTLS.Close()
	withoutTLS := httptest.NewServer(handler)
	defer withoutTLS.Close()

	for _, row := range []struct {
		name                  string
		server                *httptest.Server
		isDefault, isSwitched bool
	}{
		{"the default server with TLS", withTLS, true, true},
		{"the default server without TLS", withoutTLS, true, false},
		{"a named server with TLS", withTLS, false, false},
	} {
		r := Remote{Server: "http://" + row.server.Listener.Addr().String(), NeedsTLSProbe: row.isDefault}

		r.ProbeTLS(t.Context())

		if r.Insecure != row.isSwitched || strings.HasPrefix(r.Server, "https://") != row.isSwitched {
			t.Errorf("%s is now %s, unverified: %t; want a switch: %t", row.name, r.Server, r.Insecure, row.isSwitched)
		}
	}
}

func TestOperatorTokenHasNotExpired(t *testing.T) {
	installService(t, map[string]string{})
	r := Remote{Server: "http://a.test:port", SecretFile: "lib/mesh.secret"} // a malformed URL fails only in a request
	began := time.Now().Unix()

	token, err := r.ClientConfig().Token()

	text, _, _ := strings.Cut(token, ".")
	if expiry, _ := strconv.ParseInt(text, 10, 64); err != nil || expiry <= began {
		t.Errorf("the token expires at %s (%v), want a time after %d", text, err, began)
	}
}
