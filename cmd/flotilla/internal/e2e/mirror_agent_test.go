package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
)

// TestMirrorAgent follows a mesh with a name from its first account to the agent's removal.
func TestMirrorAgent(t *testing.T) {
	t.Parallel()
	data, root := t.TempDir(), t.TempDir()
	p := serve(t, build(t), "--data", data, "--name", "n1", "--registry-name", "registry.internal")
	execute := func(ctx context.Context, args ...string) (string, error) {
		var out bytes.Buffer
		c := commands.Root()
		c.SetArgs(args)
		c.SetIn(strings.NewReader("a long password\n"))
		c.SetOut(&out)
		c.SetErr(&out)
		err := c.ExecuteContext(ctx)
		return out.String(), err
	}
	command := func(line, want string) {
		t.Helper()
		out, err := execute(t.Context(), append(strings.Fields(line), "--server", p.addr, "--secret-file", filepath.Join(data, "mesh.secret"))...)
		if err != nil || !strings.Contains(out, want) {
			t.Fatalf("flotilla %s: %v, want %q in\n%s", line, err, want, out)
		}
	}
	request := func(method, url, authorization, body string) (int, string) {
		req, _ := http.NewRequestWithContext(t.Context(), method, "http://"+url, strings.NewReader(body))
		req.Header.Set("Authorization", authorization)
		req.Header.Set("Content-Type", "application/vnd.oci.image.index.v1+json")
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return 0, err.Error()
		}
		defer resp.Body.Close()
		answer, _ := io.ReadAll(resp.Body)
		return resp.StatusCode, string(answer)
	}

	const index = `{"schemaVersion":2,"mediaType":"application/vnd.oci.image.index.v1+json","manifests":[]}`
	if code, answer := request("PUT", p.addr+"/v2/team/app/manifests/v1", "", index); code != http.StatusCreated {
		t.Fatalf("push: %d %s", code, answer)
	}
	upstream := reservePort(t) // nothing listens there
	command("upstream add a.example --url http://"+upstream, "")
	command("upstream add b.example --expect-login --url http://"+upstream, "")
	command("tags registry.internal/team/app", digest.FromString(index).Encoded()[:12])
	command("tag registry.internal/team/app:v1 registry.internal/team/app:v2", "")
	command("mirror config containerd --root "+root, "registry.internal/hosts.toml")
	command("mirror config podman --root "+root, "prefix = \"registry.internal\"\nlocation = \""+p.addr+"\"")
	command("user add ann --admin --password-stdin", "ann was added\nwarning: clients without a login cannot pull images of a.example; flotilla status says what to do\n")
	var anonymous struct{ Upstreams []any }
	if _, answer := request("GET", p.addr+"/flotilla/v1/registries", "", ""); json.Unmarshal([]byte(answer), &anonymous) != nil || len(anonymous.Upstreams) > 0 {
		t.Errorf("an anonymous client sees %s", answer)
	}

	passwordFile, ready := filepath.Join(t.TempDir(), "password"), reservePort(t)
	setPassword := func(password string) {
		if err := errors.Join(os.WriteFile(passwordFile+".new", []byte(password), 0o600), os.Rename(passwordFile+".new", passwordFile)); err != nil {
			t.Fatal(err)
		}
	}
	setPassword("")
	agent := []string{"mirror", "agent", "--root", root, "--containerd-config", "/config.toml", "--hosts-dir", "/certs.d"}
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		_, err := execute(ctx, append(agent, "--server", p.addr, "--username", "ann", "--password-file", passwordFile, "--interval", "100ms", "--ready-listen", ready)...)
		ended <- err
	}()
	awaitAgent := func(state, folders string) {
		t.Helper()
		await(t, "the agent", func() error {
			if len(ended) > 0 {
				t.Fatalf("the agent has stopped: %v", <-ended)
			}
			_, answer := request("GET", ready+"/readyz", "", "")
			var names []string
			entries, _ := os.ReadDir(filepath.Join(root, "certs.d"))
			for _, entry := range entries {
				names = append(names, entry.Name())
			}
			if !strings.Contains(answer, state) || strings.Join(names, " ") != folders {
				return fmt.Errorf("it says %q, and has written %v", answer, names)
			}
			return nil
		})
	}
	awaitAgent("is empty", "")
	setPassword("a long password\n")
	awaitAgent("ready\n", "a.example b.example registry.internal")

	hosts, _ := os.ReadFile(filepath.Join(root, "certs.d/registry.internal/hosts.toml"))
	login := regexp.MustCompile(`Basic [^"]+`).FindString(string(hosts))
	if code, answer := request("GET", p.addr+"/v2/team/app/manifests/v2?ns=registry.internal", login, ""); code != http.StatusOK || answer != index {
		t.Errorf("a pull as containerd sends it: %d %s\n%s", code, answer, hosts)
	}
	command("upstream remove a.example", "")
	awaitAgent("ready\n", "b.example registry.internal")
	setPassword("a wrong password")
	awaitAgent("ask the mesh", "b.example registry.internal")

	stop()
	err := <-ended
	if now, _ := os.ReadFile(filepath.Join(root, "certs.d/registry.internal/hosts.toml")); err != nil || !bytes.Equal(now, hosts) {
		t.Errorf("after a wrong password and a stop: %v\n%s", err, now)
	}
	_, err = execute(t.Context(), append(agent, "--remove")...)
	if left, _ := os.ReadDir(root); err != nil || len(left) > 0 {
		t.Errorf("after --remove: %v, %v", err, left)
	}

	for line, want := range map[string]string{
		"mirror agent --username ann":                                         "must be used together",
		"mirror agent --username ann --password-file x --server mesh.invalid": "--plaintext",
		"mirror agent --only docker.io/library":                               "is not the host",
		"mirror agent --interval 0s":                                          "positive",
		"mirror agent --hosts-dir certs.d":                                    "absolute",
		"config validate --registry-name mesh":                                "with a dot or a port",
		"config validate --registry-name a.b/c":                               "with a dot or a port",
		"config validate --registry-name Mesh.x":                              "lower case",
	} {
		if _, err := execute(ctx, strings.Fields(line)...); !errors.As(err, new(cli.UsageError)) || !strings.Contains(err.Error(), want) {
			t.Errorf("flotilla %s: %v, want %q", line, err, want)
		}
	}
}
