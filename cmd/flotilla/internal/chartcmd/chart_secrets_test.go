package chartcmd

import (
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/clitest"
)

func TestCreateSecrets(t *testing.T) {
	var stored sync.Map
	api := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var secret struct {
			Metadata   struct{ Name string }
			StringData map[string]string
		}
		answer := func(code int, reason string) {
			w.WriteHeader(code)
			fmt.Fprintf(w, `{"kind":"Status","reason":%q,"message":"it is %[1]s"}`, reason)
		}
		if r.Method+r.URL.Path != "POST/api/v1/namespaces/shop/secrets" || r.Header.Get("Authorization") != "Bearer abc" || json.NewDecoder(r.Body).Decode(&secret) != nil {
			answer(http.StatusForbidden, "Forbidden")
		} else if secret.Metadata.Name == "contended" {
			answer(http.StatusConflict, "Conflict")
		} else if _, exists := stored.LoadOrStore(secret.Metadata.Name, secret.StringData["secret"]); exists {
			answer(http.StatusConflict, "AlreadyExists")
		} else {
			w.WriteHeader(http.StatusCreated)
			fmt.Fprint(w, `{"kind":"Secret"}`)
		}
	}))
	defer api.Close()
	host, port, _ := net.SplitHostPort(api.Listener.Addr().String())
	t.Setenv("KUBERNETES_SERVICE_HOST", host)
	t.Setenv("KUBERNETES_SERVICE_PORT", port)
	dir := t.TempDir()
	authority := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: api.Certificate().Raw})
	for name, content := range map[string]string{"namespace": "shop", "token": "abc\n", "ca.crt": string(authority)} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	create := func(args ...string) error {
		return clitest.Execute(t.Context(), createSecretsCommand(), append(args, "--service-account", dir)...)
	}

	for _, args := range [][]string{{"mesh/secret"}, {"mesh/secret", "other/secret"}} {
		if err := create(args...); err != nil {
			t.Fatal(err)
		}
	}
	mesh, _ := stored.Load("mesh")
	other, ok := stored.Load("other")
	if value, err := base64.StdEncoding.DecodeString(fmt.Sprint(mesh)); err != nil || len(value) != 32 || !ok || mesh == other {
		t.Errorf("the secrets are %q and %q", mesh, other)
	}
	for arg, want := range map[string]string{"contended/secret": `409 Conflict: "it is Conflict"`, "mesh": "must be NAME/KEY"} {
		if err := create(arg); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", arg, err, want)
		}
	}
}
