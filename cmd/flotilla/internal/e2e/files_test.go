package e2e

import (
	"encoding/binary"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"
)

// savedForms returns a text as Notepad and PowerShell save it.
func savedForms(text string) []string {
	marked := "\uFEFF" + strings.ReplaceAll(text, "\n", "\r\n")
	wide, _ := binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune(marked)))
	return []string{marked, string(wide)}
}

// save writes a file where the commands run, and returns its name.
func (l *laptop) save(name, text string) string {
	l.t.Helper()
	if err := os.WriteFile(filepath.Join(l.dir, name), []byte(text), 0o600); err != nil {
		l.t.Fatal(err)
	}
	return name
}

// TestSavedPasswords: a password from a file is the one that its owner types.
func TestSavedPasswords(t *testing.T) {
	t.Parallel()
	bin, data := build(t), t.TempDir()
	p, l := serve(t, bin, "--data", data), newLaptop(t, bin)
	l.environ = append(l.environ, "FLOTILLA_SERVER="+p.addr)
	const password = "päss上word" // in UTF-16, 上 has the byte of a line end
	for n, file := range savedForms(password + "\n") {
		name := fmt.Sprint("user", n)
		l.says(nil, file, "user", "add", name, "--admin", "--password-stdin", "--secret-file", filepath.Join(data, "mesh.secret"))
		l.says(nil, password, "login", "--user", name, "--password-stdin")
		l.says(nil, file, "login", "--user", name, "--password-stdin")
	}
}

// TestSavedUpstreamFiles: an upstream is reached with the authority and the password of such
// files, and a key beside the authority stays on its machine.
func TestSavedUpstreamFiles(t *testing.T) {
	t.Parallel()
	upstream := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, password, _ := r.BasicAuth(); password != "secret22" {
			w.Header().Set("WWW-Authenticate", `Basic realm="upstream"`)
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		fmt.Fprint(w, `{"tags":["v1"]}`)
	}))
	defer upstream.Close()
	ca := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: upstream.Certificate().Raw}))
	key := string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: []byte("key")}))

	bin, data := build(t), t.TempDir()
	p, l := serve(t, bin, "--data", data), newLaptop(t, bin)
	l.environ = append(l.environ, "FLOTILLA_SERVER="+p.addr, "FLOTILLA_SECRET_FILE="+filepath.Join(data, "mesh.secret"))
	for n, file := range savedForms(ca + key) {
		host := fmt.Sprintf("u%d.example", n)
		l.says(nil, savedForms("secret22\n")[n], "upstream", "add", host, "--url", upstream.URL,
			"--upstream-ca", l.save("ca.crt", file), "--username", "ann", "--password-stdin")
		answer, err := http.Get("http://" + p.addr + "/v2/" + host + "/app/tags/list")
		if err != nil {
			t.Fatal(err)
		}
		answer.Body.Close()
		if answer.StatusCode != http.StatusOK {
			t.Errorf("%s: %s", host, answer.Status)
		}
		l.fails("clients cannot read ca.crt", "", "mirror", "config", "containerd", "--registry", host, "--node", "https://a.example", "--ca", "ca.crt")
	}
	policy := l.says([]string{"CERTIFICATE"}, "", "policy", "get")
	if strings.Contains(policy, "PRIVATE") {
		t.Errorf("the mesh stores the key:\n%s", policy)
	}
	l.fails("holds no certificate", "", "upstream", "add", "u.example", "--url", upstream.URL, "--upstream-ca", l.save("ca.key", key))
	l.fails("holds no certificate", "upstreams: [{host: u.example, offline: true, ca: hello}]", "policy", "apply", "-f", "-")
}

// TestLastWordsInJSON: a collector that drops other lines still gets the reason for a stop.
func TestLastWordsInJSON(t *testing.T) {
	t.Parallel()
	l := newLaptop(t, build(t))
	out, err := l.run("", "serve", "--data", "data", "--log-format", "json", "--tls-cert", "absent", "--tls-key", "absent",
		"--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0", "--gossip-listen", "127.0.0.1:0")
	if err == nil || !strings.Contains(out, "absent") {
		t.Fatalf("%v: %s", err, out)
	}
	for line := range strings.Lines(out) {
		if !json.Valid([]byte(line)) {
			t.Errorf("not JSON: %s", line)
		}
	}
}
