package cli

import (
	"cmp"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

// installService creates a machine with the package's unit and these files, in which ROOT stands for its directory.
func installService(t *testing.T, files map[string]string) (root string) {
	root = t.TempDir()
	t.Chdir(root)
	for _, name := range []string{"HOME", "XDG_CONFIG_HOME", "SYSTEMD_UNIT_PATH"} {
		t.Setenv(name, root)
	}
	for _, name := range []string{"data", "server", "secret-file", "ca", "listen", "config"} {
		t.Setenv(EnvVarName(name), "")
		_ = os.Unsetenv(EnvVarName(name))
	}
	files["flotilla.service"] = "[Service]\nEnvironment=FLOTILLA_DATA=ROOT/lib\nEnvironmentFile=-ROOT/env\nWorkingDirectory=ROOT\n"
	for _, dir := range []string{"lib", "srv"} {
		files[dir+"/mesh.secret"] = strings.Repeat("QUFB", 11)
	}
	for name, text := range files {
		text = strings.ReplaceAll(text, "ROOT", root)
		if err := cmp.Or(os.MkdirAll(filepath.Dir(name), 0o700), os.WriteFile(name, []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

func parseRemote(t *testing.T, args string) *Remote {
	r := new(Remote)
	c := &cobra.Command{Run: func(*cobra.Command, []string) {}}
	r.AddFlags(c)
	c.SetArgs(strings.Fields(args))
	if err := c.ExecuteContext(t.Context()); err != nil {
		t.Fatal(err)
	}
	return r
}

func TestCommandsFindTheLocalNode(t *testing.T) {
	type texts = map[string]string
	const https = "#FLOTILLA_LISTEN=:1\nFLOTILLA_LISTEN=:2\nFLOTILLA_LISTEN=\":443\"\r\n"
	for name, row := range map[string]struct {
		files, variables texts
		args, want       string
	}{
		"defaults":          {files: texts{}, want: "127.0.0.1:5000 lib"},
		"the guide":         {files: texts{"env": https}, want: "127.0.0.1:443 lib"},
		"another directory": {files: texts{"env": https + "FLOTILLA_DATA=ROOT/srv"}, want: "127.0.0.1:443 srv"},
		"one address":       {files: texts{"env": "FLOTILLA_LISTEN=[::1]:80"}, want: "[::1]:80 lib"},
		"a foreign address": {files: texts{"env": "FLOTILLA_LISTEN=203.0.113.77:80"}, want: "127.0.0.1:5000 lib"},
		"a configuration file": {
			files: texts{"env": "FLOTILLA_CONFIG=node.yaml", "node.yaml": "join: [a]\nlisten: 0.0.0.0:81\nsecret_file: srv/mesh.secret"},
			want:  "127.0.0.1:81 srv",
		},
		"arguments": {
			files: texts{"env": https, "flotilla.service.d/a.conf": "[Service]\nExecStart=flotilla serve --zone a --listen :82"},
			want:  "127.0.0.1:82 lib",
		},
		"a container": {
			files: texts{"env": https}, variables: texts{"FLOTILLA_DATA": "srv", "FLOTILLA_LISTEN": ":83"}, want: "127.0.0.1:83 srv",
		},
		"a node started by hand": {files: texts{"env": https, localSecretFile: ""}, want: "127.0.0.1:5000 flotilla-data"},
		"a named server":         {files: texts{"env": https}, args: "--server a.test", want: "a.test lib"},
		"its secret is named":    {files: texts{"env": https}, args: "--secret-file lib/mesh.secret", want: "127.0.0.1:443 lib"},
		"another secret":         {files: texts{"env": https}, args: "--secret-file srv/mesh.secret", want: "127.0.0.1:5000 srv"},
	} {
		t.Run(name, func(t *testing.T) {
			installService(t, row.files)
			for name, value := range row.variables {
				t.Setenv(name, value)
			}
			r := parseRemote(t, row.args)
			if got := strings.TrimPrefix(r.Server, "http://") + " " + filepath.Base(filepath.Dir(r.SecretFile)); got != row.want {
				t.Errorf("got %s, want %s", got, row.want)
			}
		})
	}
}

func TestLocalNodeWithCertificateForAnotherName(t *testing.T) {
	s := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte(`{"node":{"id":"1","name":"a"}}`))
	}))
	defer s.Close()
	installService(t, map[string]string{"env": "FLOTILLA_LISTEN=" + s.Listener.Addr().String()})
	r := parseRemote(t, "")
	if !r.IsLocalNode() {
		t.Fatalf("the server is %s", r.Server)
	}
	if got, err := r.Client().Status(t.Context()); err != nil || got.Node.Name != "a" {
		t.Errorf("%+v: %v", got.Node, err)
	}
	r.SwitchServer("other.test", true)
	if r.ClientConfig().AllowPlaintext {
		t.Error("another server may get credentials in plain text")
	}
}

func TestOnlyTheNodesOwnAddressIsLocal(t *testing.T) {
	const address = "127.0.0.1:5000"
	for _, row := range []struct {
		localAddress, server string
		want                 bool
	}{
		{address, "http://" + address, true},
		{address, "https://" + address, true},
		{address, "http://" + address + "1", false},
		{address, "http://" + address + "@other.test", false},
		{address, "other.test", false},
		{"", "other.test", false},
	} {
		r := Remote{Server: row.server, localAddress: row.localAddress}
		if got := r.IsLocalNode(); got != row.want {
			t.Errorf("with a node at %q, the server %s counts as local: %t, want %t", row.localAddress, row.server, got, row.want)
		}
	}
}
