package mirrorcmd

import (
	"bytes"
	"context"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/runtimeconfig"
)

func nodeURLs(t testing.TB, texts ...string) (all []*url.URL) {
	t.Helper()
	for _, text := range texts {
		u, err := parseNodeURL(text)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, u)
	}
	return all
}

func TestMirrorConfigRefusals(t *testing.T) {
	for _, text := range []string{"https://a.example/v2/", "https://ann:x@a.example", "ftp://a.example", "https://", "https://a.example?x", "a b"} {
		if u, err := parseNodeURL(text); err == nil {
			t.Errorf("%q is the URL of a node: %v", text, u)
		}
	}
	for _, host := range []string{"", "..", "docker.io/library", "a/../b", "Docker.io", "a\nb", "a.example:port"} {
		if runtimeconfig.IsRegistryHost(host) {
			t.Errorf("%q is the host of a registry", host)
		}
	}
	both := mirrorConfig{write: true, remove: true, root: t.TempDir()}
	var usage cli.UsageError
	if err := both.run(mirrorConfigCommand(lookUpInTable), "podman"); !errors.As(err, &usage) {
		t.Errorf("--write with --remove: %v, want an error in the command line", err)
	}
}

func TestNearNodes(t *testing.T) {
	s := admin.Status{Node: admin.NodeStatus{ID: "2", Name: "b", Zone: "ship"}}
	for i, m := range []admin.MemberStatus{
		{Name: "a", Zone: "ship"}, {Name: "b", Zone: "ship"}, {Name: "c", Zone: "port"}, {Name: "d", Zone: "ship"},
		{Name: "e", Zone: "ship"}, {Name: "f", Zone: "ship"},
	} {
		m.ID, m.State, m.Standing, m.Address = fmt.Sprint(i+1), "up", "in", m.Name+".example:5001"
		if m.Name == "d" {
			m.Standing = "draining"
		}
		s.Members = append(s.Members, m)
	}
	for server, want := range map[string]string{
		"https://b.example:5000": "[https://b.example:5000 https://e.example:5000 https://f.example:5000]",
		"http://127.0.0.1:5000":  "[http://127.0.0.1:5000 http://e.example:5000 http://f.example:5000]",
	} {
		if got := selectMirrorNodes(nodeURLs(t, server)[0], s, false); fmt.Sprint(got) != want {
			t.Errorf("%s: %v, want %s", server, got, want)
		}
	}
	if got := selectMirrorNodes(nodeURLs(t, "http://127.0.0.1:5000")[0], s, true); fmt.Sprint(got) != "[http://b.example:5000 http://e.example:5000 http://f.example:5000]" {
		t.Errorf("for clients elsewhere: %v", got)
	}
}

// TestServerIsAddressOfMember: behind a Service or a forwarded port, the members' addresses are of no
// use to clients. The addresses are reserved for documentation, and are only compared.
func TestServerIsAddressOfMember(t *testing.T) {
	for _, row := range []struct {
		server, member string
		want           bool
	}{
		{"192.0.2.201", "192.0.2.201:5001", true},
		{"2001:db8::1", "[2001:db8:0::1]:5001", true},
		{"localhost", "127.0.0.2:5001", true},
		{"127.0.0.1", "192.0.2.201:5001", false},
		{"198.51.100.201", "192.0.2.201:5001", false},
	} {
		if got := isAddressOfMember(t.Context(), row.server, []admin.MemberStatus{{Address: row.member}}); got != row.want {
			t.Errorf("%s with the member %s: %t", row.server, row.member, got)
		}
	}
}

// TestNodeURLsGetNoDefaultPort: clients find a login only under the host as it was typed.
func TestNodeURLsGetNoDefaultPort(t *testing.T) {
	got := fmt.Sprint(nodeURLs(t, "a.example", "https://a.example/", "https://a.example:443", "https://[fd00::1]", "http://localhost", "https://mesh"))
	if want := "[http://a.example https://a.example https://a.example:443 https://[fd00::1] http://localhost https://mesh:443]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	s := admin.Status{Members: []admin.MemberStatus{{ID: "2", State: "up", Standing: "in", Address: "b.example:5001"}}}
	if got := fmt.Sprint(selectMirrorNodes(nodeURLs(t, "https://a.example")[0], s, false)); got != "[https://a.example https://b.example]" {
		t.Errorf("other nodes: %s", got)
	}
}

// TestNodesMatchTheirCertificates uses a server whose certificate covers 127.0.0.1, and not localhost.
func TestNodesMatchTheirCertificates(t *testing.T) {
	server := httptest.NewTLSServer(http.NotFoundHandler())
	defer server.Close()
	_, port, _ := net.SplitHostPort(server.Listener.Addr().String())
	covered, other := "https://127.0.0.1:"+port, "https://localhost:"+port
	for _, row := range []struct {
		nodes                 []string
		member, want, warning string
	}{
		{[]string{covered, other}, "b", covered, "is left out"},
		{[]string{other}, "b", other, "clients will refuse it"},
		{[]string{other}, "127.0.0.1", covered, ""},
	} {
		s := admin.Status{Members: []admin.MemberStatus{{ID: "2", Name: row.member, Address: "localhost:5001"}}}
		got, warnings := useCertificateHostNames(t.Context(), nodeURLs(t, row.nodes...), s, time.Hour)
		if fmt.Sprint(got) != "["+row.want+"]" || !strings.Contains(fmt.Sprint(warnings), row.warning) || (len(warnings) == 0) != (row.warning == "") {
			t.Errorf("%+v: %v, %q", row, got, warnings)
		}
	}
}

func TestMirrorConfigCommand(t *testing.T) {
	mesh := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(admin.UpstreamList{Upstreams: []admin.UpstreamStatus{
			{Upstream: admin.Upstream{Host: "docker.io"}, NeedsLogin: true},
			{Upstream: admin.Upstream{Host: "old.example", TakenOver: true}},
			{Upstream: admin.Upstream{Host: "*", URL: "https://first.example", TakenOver: true}},
		}})
	}))
	defer mesh.Close()
	root := t.TempDir()
	t.Setenv("XDG_CONFIG_HOME", root)
	k3s := filepath.Join(root, "etc/rancher/k3s/registries.yaml")
	const existing = "configs:\n  docker.io:\n    auth: {username: ann}\n"
	if err := errors.Join(os.MkdirAll(filepath.Dir(k3s), 0o755), os.WriteFile(k3s, []byte(existing), 0o600)); err != nil {
		t.Fatal(err)
	}
	const pushes = `[host."https://a.example/v2/old.example"]`
	for _, row := range []struct {
		args        string
		fails       bool
		says, lacks string
	}{
		{"containerd", false, pushes, "_default"},
		{"containerd", false, "first.example/hosts.toml\nserver = \"https://a.example\"\n", "v2/first.example"},
		{"containerd", false, "docker.io only to clients that log in", "Authorization"},
		{"containerd --registry old.example", false, pushes, "docker.io"},
		{"containerd --registry *", false, pushes, "docker.io/hosts.toml"},
		{"containerd --registry docker.io", false, "--referrers", "old.example"},
		{"containerd --registry docker.io --taken-over gone.example", false, "/v2/gone.example", "old.example"},
		{"containerd --username edge --password-stdin", false, "Basic ZWRnZTpzZWNyZXQ=", "only to clients"},
		{"containerd --username edge --password-stdin --node http://b.example", true, "--plaintext", "Basic"},
		{"containerd --username edge", true, "must be used together", "Basic"},
		{"podman", false, "point the name at the mesh in DNS", `location = "old.example"`},
		{"k3s --only", false, "warning: --only would not hold", "nothing was changed"},
		{"k3s --only --write", true, "nothing was changed", "wrote"},
	} {
		c := mirrorConfigCommand(lookUpInTable)
		var out bytes.Buffer
		c.SilenceUsage = true
		c.SetOut(&out)
		c.SetErr(&out)
		c.SetIn(strings.NewReader("secret\n"))
		c.SetArgs(append(strings.Fields(row.args), "--server", mesh.URL, "--node", "https://a.example", "--root", root))
		if err := c.ExecuteContext(t.Context()); (err != nil) != row.fails || !strings.Contains(out.String(), row.says) || strings.Contains(out.String(), row.lacks) {
			t.Errorf("%+v: %v\n%s", row, err, &out)
		}
	}
	if text, _ := os.ReadFile(k3s); string(text) != existing {
		t.Errorf("after a conflict, the file is %q", text)
	}
}

// TestMirrorConfigWritesOnlyUsableFiles contacts nothing, because each command has --registry and --node.
func TestMirrorConfigWritesOnlyUsableFiles(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	server := httptest.NewTLSServer(nil)
	server.Close()
	authority := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	const bothSchemes = " --node http://a.example --node https://a.example"
	const login = " --username edge --password-stdin --plaintext"
	for _, row := range []struct {
		args     string
		fails    bool
		saysOnce string
	}{
		{"podman --write --node a.example:5000 --node [fd00::3]:5000", true, "[fd00::3]:5000 cannot be part"},
		{"crio --node registry_1:5000", true, "registry_1:5000 cannot be part"},
		{"openshift --node https://a.example.", true, "a.example. cannot be part"},
		{"podman --write --node Node-1.example:5000 --node 192.0.2.1", false, "wrote"},
		{"podman --registry a.example --node a.example:5000", false, "also applies the entry for a.example"},
		{"containerd --node a.example:50000000", true, "between 1 and 65535"},
		{"containerd --node a.example --node http://a.example/", false, `[host."http://a.example"]`},
		{"k3s --node a.example --node a.example", false, "http://a.example"},
		{"k3s" + bothSchemes + login, true, "both http and https"},
		{"talos" + bothSchemes + login, true, "both http and https"},
		{"buildkit --ca ROOT/ca.pem" + bothSchemes, true, "both http and https"},
		{"buildkit --registry a.example:5000 --node a.example:5000", false, `[registry."a.example:5000"]`},
		{"buildkit --registry a.example:5000 --node a.example:5000", false, "http = true"},
		{"buildkit --node [fd00::3]:5000", false, "IPv6"},
		{"rke2 --node [fd00::3]:5000", false, "IPv6"},
		{"containerd --node https://a.example --ca ROOT/ca.pem", false, "copy the file to"},
	} {
		root := t.TempDir()
		if err := os.WriteFile(filepath.Join(root, "ca.pem"), authority, 0o600); err != nil {
			t.Fatal(err)
		}
		c := mirrorConfigCommand(lookUpInTable)
		var out bytes.Buffer
		c.SilenceUsage = true
		c.SetOut(&out)
		c.SetErr(&out)
		c.SetIn(strings.NewReader("secret\n"))
		c.SetArgs(append(strings.Fields(strings.ReplaceAll(row.args, "ROOT", root)), "--registry", "docker.io", "--root", root))
		err := c.ExecuteContext(t.Context())
		if (err != nil) != row.fails || strings.Count(out.String(), row.saysOnce) != 1 {
			t.Errorf("%+v: %v\n%s", row, err, &out)
		}
	}
}

// lookUpInTable replaces DNS. The command contacts no host that the table lacks, and none over plain HTTP.
func lookUpInTable(_ context.Context, host string) (ips []net.IP) {
	table := map[string]string{
		"localhost":    "127.0.0.1",
		"127.0.0.1":    "127.0.0.1",
		"dual.example": "192.0.2.1 2001:db8::1",
		"four.example": "192.0.2.1 192.0.2.2 192.0.2.3 192.0.2.4",
	}
	for address := range strings.FieldsSeq(table[host]) {
		ips = append(ips, net.ParseIP(address))
	}
	return ips
}

// configureContainerd returns the file and the warnings for these values of --node.
func configureContainerd(t *testing.T, nodes string) string {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	var out strings.Builder
	c := mirrorConfigCommand(lookUpInTable)
	c.SetOut(&out)
	c.SetErr(&out)
	c.SetArgs([]string{"containerd", "--registry", "docker.io", "--root", t.TempDir(), "--node", nodes})
	if err := c.ExecuteContext(t.Context()); err != nil {
		t.Fatal(err)
	}
	return out.String()
}

func TestDialTimeoutCoversEveryAddress(t *testing.T) {
	for nodes, want := range map[string]string{
		"four.example":                        `["8s"]`,
		"unknown.example":                     `["6s"]`,
		"four.example,dual.example,192.0.2.1": `["8s" "1s" "2s"]`,
	} {
		got := regexp.MustCompile(`"\d+s"`).FindAllString(configureContainerd(t, nodes), -1)
		if fmt.Sprint(got) != want {
			t.Errorf("--node %s has the timeouts %s, want %s", nodes, got, want)
		}
	}
}

func TestNamedNodeMustBeInItsCertificate(t *testing.T) {
	server := httptest.NewTLSServer(http.NotFoundHandler())
	defer server.Close()
	uncovered := strings.Replace(server.URL, "127.0.0.1", "localhost", 1)
	for node, wantsWarning := range map[string]bool{server.URL: false, uncovered: true, "https://unknown.example": false} {
		out := configureContainerd(t, node)
		if strings.Contains(out, "must name each node") != wantsWarning || !strings.Contains(out, `[host."`+node) {
			t.Errorf("--node %s: want its entry, and a warning: %t\n%s", node, wantsWarning, out)
		}
	}
}
