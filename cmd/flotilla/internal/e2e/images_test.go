package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// laptop runs commands where no node runs: without the mesh's secret, and with a
// folder of its own for what is stored of logins.
type laptop struct {
	t       *testing.T
	bin     string
	dir     string
	environ []string
}

func newLaptop(t *testing.T, bin string, variables ...string) *laptop {
	l := &laptop{t: t, bin: bin, dir: t.TempDir()}
	for _, v := range os.Environ() {
		if !strings.HasPrefix(v, "FLOTILLA_") {
			l.environ = append(l.environ, v)
		}
	}
	l.environ = append(l.environ, "XDG_CONFIG_HOME="+l.dir, "HOME="+l.dir)
	l.environ = append(l.environ, variables...)
	return l
}

func (l *laptop) run(in string, args ...string) (string, error) {
	cmd := exec.Command(l.bin, args...)
	cmd.Dir, cmd.Env, cmd.Stdin = l.dir, l.environ, strings.NewReader(in)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// says runs a command that must succeed and say all of want.
func (l *laptop) says(want []string, in string, args ...string) string {
	l.t.Helper()
	out, err := l.run(in, args...)
	for _, text := range want {
		if err != nil || !strings.Contains(out, text) {
			l.t.Fatalf("%q: %v\n%s\nwant %q", args, err, out, text)
		}
	}
	return out
}

// fails runs a command that must fail with a message.
func (l *laptop) fails(want, in string, args ...string) {
	l.t.Helper()
	if out, err := l.run(in, args...); err == nil || !strings.Contains(out, want) {
		l.t.Fatalf("%q: %v\n%s\nwant %q", args, err, out, want)
	}
}

// pushIndex gives tags to an index without images.
func pushIndex(t *testing.T, addr, repo, name string, tags ...string) {
	t.Helper()
	for _, tag := range tags {
		body := fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"manifests":[],"annotations":{"name":%q}}`, oci.TypeIndex, name)
		req, err := http.NewRequest(http.MethodPut, "http://"+addr+"/v2/"+repo+"/manifests/"+tag, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Content-Type", oci.TypeIndex)
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.StatusCode != http.StatusCreated {
			t.Fatal(resp.Status)
		}
	}
}

// TestImageCommands: a tag is overwritten, found in the history, set back by the line
// that stands there, and removed.
func TestImageCommands(t *testing.T) {
	t.Parallel()
	bin := build(t)
	p, l := serve(t, bin, "--data", t.TempDir()), newLaptop(t, bin)
	l.environ = append(l.environ, "FLOTILLA_SERVER="+p.addr)
	pushIndex(t, p.addr, "team/app", "one", "1.9", "latest")
	pushIndex(t, p.addr, "team/app", "two", "latest")
	l.says([]string{"team/app  2     latest"}, "", "images", "team/*")
	l.fails("no image matches other", "", "images", "other")
	l.says([]string{"latest", "1.9"}, "", "tags", p.addr+"/team/app")
	l.fails("no tag 3; there are: latest, 1.9\n", "", "where", p.addr+"/team/app:3")
	l.fails("there is no repository team/none", "", "where", "team/none")

	out := l.says([]string{"moved", "To undo:\n  flotilla tag team/app@sha256:"}, "", "history", "team/app")
	_, undo, _ := strings.Cut(out, "To undo:\n  flotilla ")
	l.says([]string{"team/app:latest is now sha256:"}, "", strings.Fields(undo)...)
	var tags admin.TagList
	if err := json.Unmarshal([]byte(l.says(nil, "", "tags", "team/app", "--json")), &tags); err != nil || len(tags.Tags) != 2 || tags.Tags[0].Digest != tags.Tags[1].Digest {
		t.Fatalf("after the undo: %+v %v", tags, err)
	}

	checkInspect(t, l, p.addr)

	l.fails("add --yes", "", "rm", "team/app:1.9")
	l.fails("specify a tag", "", "rm", "team/app", "--yes")
	l.says([]string{"keeps 1 other tag", "team/app:1.9 was removed"}, "", "rm", "team/app:1.9", "--yes")
	l.fails("no tag 1.9; there are: latest\n", "", "rm", "team/app:1.9", "--yes")
	l.says([]string{"with 1 tag: latest"}, "", "rm", "team/app@"+tags.Tags[0].Digest.String(), "--yes")
	l.says([]string{"deleted"}, "", "history", "--last", "1")
}

// TestLogin: an administrator works with an account, without the mesh's secret.
func TestLogin(t *testing.T) {
	t.Parallel()
	bin, data := build(t), t.TempDir()
	p, l := serve(t, bin, "--data", data), newLaptop(t, bin)
	server := "http://" + p.addr
	login := []string{"login", server, "--user", "ann", "--password-stdin"}
	l.fails("has no accounts", "a long password", login...)
	l.says(nil, "a long password", "user", "add", "ann", "--admin", "--password-stdin", "--server", server, "--secret-file", filepath.Join(data, "mesh.secret"))
	l.fails("flotilla: ", "another password", login...)
	l.fails("secret file", "", "user", "list", "--server", server)
	l.says([]string{"logged in to " + server + " as ann"}, "a long password", login...)
	l.says([]string{"ann"}, "", "user", "list")
	l.fails("lock yourself out", "", "user", "remove", "ann")
	stored := filepath.Join(l.dir, "flotilla", "logins.json")
	if info, err := os.Stat(stored); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%s: %v %v, want mode 0600", stored, info, err)
	}
	l.says([]string{"logged out"}, "", "logout")
	l.fails("secret file", "", "user", "list", "--server", server)
	l.fails("not logged in", "", "logout")
	l.says([]string{"ann"}, "", "user", "list", "--server", "http://ann:a%20long%20password@"+p.addr)
}

// TestSecretComesFirst: where the mesh's secret is, commands do what they did before
// their user had an account.
func TestSecretComesFirst(t *testing.T) {
	t.Parallel()
	bin, data := build(t), t.TempDir()
	p, l := serve(t, bin, "--data", data), newLaptop(t, bin)
	server, account := "http://"+p.addr, "http://ann:a%20long%20password@"+p.addr
	secret := filepath.Join(data, "mesh.secret")
	for _, name := range []string{"root", "ann"} {
		l.says([]string{name + " was added"}, "a long password", "user", "add", name, fmt.Sprint("--admin=", name == "root"), "--password-stdin", "--server", server, "--secret-file", secret)
	}
	l.says([]string{"logged in"}, "a long password", "login", server, "--user", "ann", "--password-stdin")
	l.fails("not an administrator", "", "user", "list")
	l.fails("not an administrator", "", "user", "list", "--server", account)
	l.says([]string{"root"}, "", "user", "list", "--server", account, "--secret-file", secret)
	l.fails("the mesh at http://ann:xxxxx@"+p.addr, "", "gc", "--keep-untagged", "48h", "--server", account)

	b, err := os.ReadFile(secret)
	if err == nil {
		err = os.Mkdir(filepath.Join(l.dir, "flotilla-data"), 0o700)
	}
	if err == nil {
		err = os.WriteFile(filepath.Join(l.dir, "flotilla-data", "mesh.secret"), b, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	l.says([]string{"root"}, "", "user", "list", "--server", server)
	l.says([]string{"root"}, "", "user", "list", "--server", account)
	l.says([]string{"logged in", "use that instead"}, "a long password", "login", server, "--user", "ann", "--password-stdin")
}

func TestListsShowThePlatformOfASingleImage(t *testing.T) {
	t.Parallel()
	r := asOperator(t)
	const config = `{"os":"linux","architecture":"riscv64"}`
	r.request("POST", "app/blobs/uploads/?digest="+digest.FromString(config).String(), "", config, 201)
	body := fmt.Sprintf(`{"schemaVersion":2,"config":%s,"layers":[]}`, describeContent("application/vnd.oci.image.config.v1+json", config))
	r.request("PUT", "app/manifests/v1", oci.TypeImage, body, 201)
	r.ok("tags app", "linux/riscv64")
	r.ok("images", "linux/riscv64")
	r.ok("tags app --json", `"platform":"linux/riscv64"`)
	requireTexts(t, r.browse("/images/app"), "linux/riscv64")
}
