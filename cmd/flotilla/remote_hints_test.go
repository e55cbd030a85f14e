package main

import (
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/clitest"
)

// TestTLSMistakesAreExplained: the wrong scheme and a certificate that is not trusted end in
// a message that says what to change.
func TestTLSMistakesAreExplained(t *testing.T) {
	t.Parallel()
	answer := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
	secure, plain := httptest.NewTLSServer(answer), httptest.NewServer(answer)
	defer secure.Close()
	defer plain.Close()
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "<h1>400 Bad Request</h1><center>The plain HTTP request was sent to HTTPS port</center>", http.StatusBadRequest)
	}))
	defer proxy.Close()
	closed := httptest.NewServer(answer)
	closed.Close()
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw})
	ca := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(ca, certificate, 0o600); err != nil {
		t.Fatal(err)
	}
	_, port, _ := strings.Cut(strings.TrimPrefix(secure.URL, "https://"), ":")
	for _, row := range []struct{ name, server, ca, want string }{
		{"http to a TLS port", strings.Replace(secure.URL, "https", "http", 1), "", "uses TLS: use https://"},
		{"http to a TLS port of a proxy", proxy.URL, "", "uses TLS: use https://"},
		{"TLS to a plain port", strings.Replace(plain.URL, "http", "https", 1), "", "does not use TLS: use http://"},
		{"nobody there", closed.URL, "", "no node answers at " + closed.URL},
		{"unknown authority", secure.URL, "", "name your CA with --ca"},
		{"a name that the certificate lacks", "https://localhost:" + port, ca, "use a name of the certificate"},
	} {
		t.Run(row.name, func(t *testing.T) {
			args := []string{"--server", row.server}
			if row.ca != "" {
				args = append(args, "--ca", row.ca)
			}
			if err := clitest.Execute(t.Context(), statusCommand(), args...); err == nil || !strings.Contains(err.Error(), row.want) {
				t.Errorf("error %v, want %q", err, row.want)
			}
		})
	}
}
