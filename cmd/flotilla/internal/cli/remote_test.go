package cli

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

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
