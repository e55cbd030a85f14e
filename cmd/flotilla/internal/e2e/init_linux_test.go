package e2e

import (
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/node"
)

// machine is a directory with a unit of its own. It stands for /etc/flotilla, and its folder data for
// /var/lib/flotilla. "make guides" checks the real paths, users and ports.
type machine struct {
	*laptop
	public, gossip string
	stop           func()
}

func newMachine(t *testing.T, host string) *machine {
	reserve := func() string { return strings.Replace(reservePort(t), "127.0.0.1", host, 1) }
	m := &machine{laptop: newLaptop(t, build(t)), public: reserve(), gossip: reserve()}
	m.environ = append(m.environ, "SYSTEMD_UNIT_PATH="+m.dir)
	m.put("flotilla.service", "[Service]\nEnvironment=FLOTILLA_DATA="+m.locate("data")+"\nEnvironmentFile=-"+m.locate("flotilla.env")+"\n")
	m.put("flotilla.env", fmt.Sprintf("FLOTILLA_LISTEN=%s\nFLOTILLA_GOSSIP_LISTEN=%s\nFLOTILLA_PEER_LISTEN=%s\nFLOTILLA_METRICS_LISTEN=%s\n", m.public, m.gossip, reserve(), reserve()))
	return m
}

func (m *machine) locate(name string) string { return filepath.Join(m.dir, name) }

func (m *machine) put(name, text string) {
	path := m.locate(name)
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
		m.t.Fatal(err)
	}
}

// read returns "" for a directory or a missing file.
func (m *machine) read(name string) string {
	content, _ := os.ReadFile(m.locate(name))
	return string(content)
}

func (m *machine) readAll() map[string]string {
	files := map[string]string{}
	_ = fs.WalkDir(os.DirFS(m.dir), ".", func(name string, _ fs.DirEntry, _ error) error {
		files[name] = m.read(name)
		return nil
	})
	return files
}

func (m *machine) do(line string, want ...string) string {
	m.t.Helper()
	return m.says(append(want, ""), "", strings.Fields(line)...)
}

func (m *machine) wantRefusal(file, cause string) {
	m.t.Helper()
	before := m.readAll()
	m.fails(cause, "", "install", file)
	if !maps.Equal(before, m.readAll()) {
		m.t.Errorf("the refusal %q has changed files", cause)
	}
}

func (m *machine) loseDisk() {
	if err := os.RemoveAll(m.locate("data")); err != nil {
		m.t.Fatal(err)
	}
}

// start runs the node with its installed settings. Only the seeds differ, because a test cannot have the port 5002.
func (m *machine) start(seeds ...*machine) {
	cmd := exec.Command(m.bin, "serve", "--data", m.locate("data"))
	for _, seed := range seeds {
		cmd.Args = append(cmd.Args, "--join", seed.gossip)
	}
	var log strings.Builder
	cmd.Env = strings.Fields(m.read("flotilla.env"))
	cmd.Stderr = &log
	if err := cmd.Start(); err != nil {
		m.t.Fatal(err)
	}

	stop := func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}
	m.stop = stop
	m.t.Cleanup(func() {
		stop()
		if m.t.Failed() {
			m.t.Logf("log of the node at %s:\n%s", m.public, &log)
		}
	})
}

// ask returns the status and the body of the node's answer, or the error. login is "" or "NAME:PASSWORD@".
func (m *machine) ask(method, login, path string) string {
	roots, _ := node.Authorities(m.locate("ca.crt")) // without them, the request fails
	client := http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}}
	req, _ := http.NewRequestWithContext(m.t.Context(), method, "https://"+login+m.public+path, nil)
	resp, err := client.Do(req)
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	body, _ := io.ReadAll(resp.Body)
	return resp.Status + " " + string(body)
}

// awaitAnswer also tries an anonymous upload before each request.
func (m *machine) awaitAnswer(login, path, want string) {
	m.t.Helper()
	await(m.t, want, func() error {
		if got := m.ask(http.MethodPost, "", "/v2/app/blobs/uploads/"); strings.HasPrefix(got, "2") {
			m.t.Fatalf("an anonymous upload got %s", got)
		}
		if got := m.ask(http.MethodGet, login, path); !strings.Contains(got, want) {
			return errors.New(got)
		}
		return nil
	})
}

func (m *machine) awaitReady() { m.awaitAnswer("", "/readyz?write", "200 OK") }

// newWorkstation returns a machine whose directory is that of a new mesh.
func newWorkstation(t *testing.T, arguments string) *machine {
	w := newMachine(t, "127.0.0.1")
	w.do("init "+arguments, "flotilla install --start", "docker login")
	return w
}

func TestInitThroughTheSecondYear(t *testing.T) {
	t.Parallel()
	w := newWorkstation(t, "registry.example a=127.0.0.1 b=127.0.0.2 typo=127.0.0.9")
	a := newMachine(t, "127.0.0.1")
	b := newMachine(t, "127.0.0.2")
	b.do("install " + w.locate("b.flotilla"))
	b.start(a)
	b.awaitAnswer("", "/readyz", "waiting for a")
	w.do("init --remove typo")
	b.do("install "+w.locate("b.flotilla"), "systemctl restart")
	a.do("install " + w.locate("a.flotilla"))
	a.start(b)
	b.awaitReady()
	firstLogin := "admin:" + strings.TrimSpace(w.read("admin.password")) + "@"
	b.awaitAnswer(firstLogin, "/v2/", "200 OK")

	t.Log("a new node keeps a new password")
	a.says([]string{"replaced"}, "second-password", "user", "rotate", "admin", "--password-stdin")
	w.do("init --add c=127.0.0.3")
	b.do("install --json "+w.locate("b.flotilla"), `"needsRestart":false`)
	c := newMachine(t, "127.0.0.3")
	c.do("install " + w.locate("c.flotilla"))
	c.start(a, b)
	c.awaitReady()
	c.awaitAnswer("admin:second-password@", "/v2/", "200 OK")
	c.awaitAnswer(firstLogin, "/v2/", "401 ")

	t.Log("a restart keeps an account removed")
	a.says([]string{"added"}, "password-of-bob", "user", "add", "bob", "--admin", "--password-stdin")
	a.do("user remove admin --yes")
	const bob = "bob:password-of-bob@"
	await(t, "three votes", func() error {
		if out, _ := b.run("", "status"); !strings.Contains(out, "votes    3") {
			return errors.New(out)
		}
		return nil
	})
	a.stop()
	a.start(b, c)
	a.awaitReady()
	a.awaitAnswer(bob, "/v2/", "200 OK")

	t.Log("the first node, with an empty disk and cut off, creates no mesh; then it is replaced")
	a.stop()
	a.loseDisk()
	a.do("install "+w.locate("a.flotilla"), "mesh.secret")
	a.start(a)
	a.awaitAnswer("", "/readyz", "waiting for b")
	a.stop()
	await(t, "the removal", func() error {
		_, err := b.run("", "remove", "a", "--yes")
		return err
	})
	a.start(b, c)
	a.awaitReady()
	a.awaitAnswer(bob, "/v2/", "200 OK")
	a.awaitAnswer(firstLogin, "/v2/", "401 ")
	if out, _ := a.run("", "status"); strings.Contains(out, "initial.yaml") {
		t.Errorf("the status warns of the initial document:\n%s", out)
	}
}

func TestSiteFromOneFile(t *testing.T) {
	t.Parallel()
	w := newWorkstation(t, "registry.example a=127.0.0.1")
	a := newMachine(t, "127.0.0.1")
	a.do("install " + w.locate("a.flotilla"))
	a.start(a)
	a.awaitReady()

	const add = "edge add shop --allow app --file "
	password := strings.TrimSpace(w.read("admin.password"))
	connection := " --ca ca.crt --server https://admin:" + password + "@" + a.public
	a.fails("at which sites reach the centre", "", strings.Fields(add+"shop.flotilla")...)
	w.fails("is not the file of a site", "", strings.Fields(add+"a.flotilla"+connection)...)
	w.fails("no such file", "", strings.Fields(add+"absent/shop.flotilla"+connection)...)
	w.do(add+"shop.flotilla"+connection, "flotilla install") // would fail if a refusal had added the site
	for _, secret := range []string{password, strings.TrimSpace(w.read("mesh.secret")), "PRIVATE KEY"} {
		if strings.Contains(w.read("shop.flotilla"), secret) {
			t.Errorf("the site's file has %q", secret)
		}
	}

	shop := newMachine(t, "127.0.0.1")
	shop.do("install "+w.locate("shop.flotilla"), "a site of https://"+a.public)
	shop.wantRefusal(w.locate("a.flotilla"), "this machine is a site")
	shop.start()
	await(t, "the site to report", func() error {
		if out, _ := a.run("", "edge", "list"); !strings.Contains(out, "1 empty") {
			return errors.New(out)
		}
		return nil
	})

	w.do("edge add shop --replace --file shop.flotilla" + connection)
	shop.do("install "+w.locate("shop.flotilla"), "wrote "+shop.locate("token"))

	const addOther = "edge add depot --allow other --file "
	w.fails(`is the file of "shop"`, "", strings.Fields(addOther+"shop.flotilla"+connection)...)
	w.do(addOther + "depot.flotilla" + connection)
	idle := newMachine(t, "127.0.0.1")
	idle.do("install " + w.locate("shop.flotilla"))
	idle.wantRefusal(w.locate("depot.flotilla"), `has the token of "shop"`)
	idle.fails("FLOTILLA_EDGE_NAME", "", "install", "--name", "depot-1", w.locate("depot.flotilla"))
	idle.do("install --name depot "+w.locate("depot.flotilla"), "wrote "+idle.locate("token"))
}

func TestInstallRefusals(t *testing.T) {
	t.Parallel()
	w := newWorkstation(t, "registry.example a=127.0.0.1 far=203.0.113.77")
	file := w.locate("a.flotilla")
	for _, row := range []struct{ name, text, cause string }{
		{"flotilla.env", "FLOTILLA_JOIN=127.0.0.9:5002", "has the setting FLOTILLA_JOIN"},
		{"flotilla.env", "FLOTILLA_CONFIG=own.yaml", "has the setting FLOTILLA_NAME=own"},
		{"flotilla.env", "FLOTILLA_ZOEN=a", "did you mean"},
		{"flotilla.env", "FLOTILLA_HTPASSWD=absent", "could not start on this machine: --htpasswd"},
		{"flotilla.service", "", "install the Linux package"},
		{"tls.key", "the user's", "tls.key exists"},
		{"data/mesh.secret", "another", "secret of another mesh"},
		{"data/node.json", "{}", "node of another mesh"},
	} {
		m := newMachine(t, "127.0.0.1")
		m.put("own.yaml", "name: own")
		m.put(row.name, row.text)
		m.wantRefusal(file, row.cause)
	}

	m := newMachine(t, "127.0.0.1")
	w.put("damaged", strings.Replace(w.read("a.flotilla"), ":443", ":444", 1))
	m.wantRefusal(w.locate("damaged"), "checksum")
	m.wantRefusal(w.locate("far.flotilla"), "neither the name nor an address of this machine")
	newMachine(t, "127.0.0.1").do("install --name far " + w.locate("far.flotilla"))

	w.put("old", w.read("a.flotilla"))
	document := w.read("initial.yaml")
	w.put("initial.yaml", document+"ruels: []\n")
	w.do("init")
	m.wantRefusal(file, m.locate("initial.yaml")+": invalid document: line 4")
	w.put("initial.yaml", document)

	w.do("init --remove far")
	m.do("install " + file)
	m.wantRefusal(w.locate("old"), "older than the installed one")
	m.wantRefusal(newWorkstation(t, "registry.example a=127.0.0.1").locate("a.flotilla"), "another mesh of the same name")
	m.loseDisk()
	m.wantRefusal(file, "would create a new mesh")
}

func TestInstallKeepsWhatIsTheUsers(t *testing.T) {
	t.Parallel()
	w := newWorkstation(t, "registry.example a=127.0.0.1")
	install := "install " + w.locate("a.flotilla")
	m := newMachine(t, "127.0.0.1")
	own := m.read("flotilla.env") + "# my note\nFLOTILLA_CAPACITY=50GiB"
	m.put("flotilla.env", own)
	m.put("tls.key", w.read("tls.key"))
	if err := errors.Join(os.Chmod(m.locate("tls.key"), 0o644), os.Chmod(w.locate("a.flotilla"), 0o644)); err != nil {
		t.Fatal(err)
	}
	m.do(install, "kept your setting FLOTILLA_LISTEN", "lets every user read it")
	m.do(install, "nothing to change")
	for name, want := range map[string]fs.FileMode{"flotilla.env": 0o600, "data/mesh.secret": 0o600, "tls.key": 0o640, "initial.yaml": 0o640, "ca.crt": 0o644} {
		if info, err := os.Stat(m.locate(name)); err != nil || info.Mode() != want {
			t.Errorf("%s: %v, %v; want the mode %v", name, info, err, want)
		}
	}

	secret := strings.Repeat("B", 44)
	m.put("data/mesh.secret", secret)
	m.put("ca.crt", "my authorities")
	m.put("flotilla.env", strings.Replace(m.read("flotilla.env"), m.locate("initial.yaml"), "", 1))
	w.do("init --renew --add b=::1")
	m.do(install, "differs from the file's secret: this node is in no mesh yet", "kept your own", "kept your setting FLOTILLA_APPLY=;")

	env := m.read("flotilla.env")
	if !strings.HasPrefix(env, own+"\n") || !strings.Contains(env, "FLOTILLA_APPLY=\n") || !strings.HasSuffix(env, ":5002,[::1]:5002\n") {
		t.Errorf("want the user's lines, and the new seed:\n%s", env)
	}
	for name, want := range map[string]string{"data/mesh.secret": secret, "ca.crt": "my authorities", "tls.crt": w.read("tls.crt")} {
		if got := m.read(name); got != want {
			t.Errorf("%s has %q, want %q", name, got, want)
		}
	}
}

// installAndStart runs install --start with a systemctl that does nothing, for a node that the test has started.
func (m *machine) installAndStart(file string) (string, error) {
	m.put("bin/systemctl", "#!/bin/sh\n")
	if err := os.Chmod(m.locate("bin/systemctl"), 0o700); err != nil {
		m.t.Fatal(err)
	}
	m.environ = append(m.environ, "PATH="+m.locate("bin"), "FLOTILLA_SERVER=http://127.0.0.1:1")
	return m.run("", "install", "--start", file)
}

func TestInstallSaysWhetherTheMachineWorks(t *testing.T) {
	t.Parallel()
	check := func(m *machine, file, want string, shouldFail bool) {
		t.Helper()
		out, err := m.installAndStart(file)
		if !strings.Contains(out, want) || (err != nil) != shouldFail {
			t.Errorf("install --start %s: %v\n%s\nwant %q, and a failure: %v", filepath.Base(file), err, out, want, shouldFail)
		}
	}
	boot := func(file string) *machine {
		m := newMachine(t, "127.0.0.1")
		m.do("install " + file)
		m.start(m)
		return m
	}

	waiting := newWorkstation(t, "registry.example a=127.0.0.1 b=127.0.0.2").locate("a.flotilla")
	lonely := boot(waiting)
	lonely.awaitAnswer("", "/readyz", "waiting for b")
	check(lonely, waiting, "waiting for b", false)
	lonely.stop()
	check(lonely, waiting, "the node does not answer", false)

	w := newWorkstation(t, "registry.example a=127.0.0.1")
	centre := boot(w.locate("a.flotilla"))
	centre.awaitReady()
	check(centre, w.locate("a.flotilla"), "The node is ready.", false)

	connection := " --ca ca.crt --server https://admin:" + strings.TrimSpace(w.read("admin.password")) + "@" + centre.public
	w.do("edge token add shops --names no-such-* --uses 9 --allow app --file shops.flotilla" + connection)
	w.do("edge add shop --allow app --file shop.flotilla" + connection)
	bootSite := func(file string) *machine {
		m := newMachine(t, "127.0.0.1")
		m.do("install " + w.locate(file))
		m.start()
		return m
	}
	check(bootSite("shops.flotilla"), w.locate("shops.flotilla"), "is for sites named no-such-*", true)
	check(bootSite("shop.flotilla"), w.locate("shop.flotilla"), "The site is enrolled as shop.", false)
	check(bootSite("shop.flotilla"), w.locate("shop.flotilla"), "belongs to another machine", true)

	centre.stop()
	check(bootSite("shop.flotilla"), w.locate("shop.flotilla"), "the centre cannot be reached", false)
}

func TestInstallOnANewDisk(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("only root can check files as another user")
	}
	file := newWorkstation(t, "registry.example a=127.0.0.1").locate("a.flotilla")
	m := newMachine(t, "127.0.0.1")
	unit := m.read("flotilla.service") + "User=nobody\n"
	err := errors.Join(os.Chmod(filepath.Dir(m.dir), 0o755), os.Chmod(m.dir, 0o755), os.MkdirAll(m.locate("data/lost+found"), 0o755))
	if err != nil {
		t.Fatal(err)
	}

	m.put("flotilla.service", unit)
	m.wantRefusal(file, "permission denied")
	m.put("flotilla.service", unit+"StateDirectory=../.."+m.locate("data")+"\n")
	m.do("install " + file)
	m.do("config validate --strict " + m.locate("flotilla.env"))
}

func TestInstallResolvesReferencesAsTheService(t *testing.T) {
	t.Parallel()
	w := newWorkstation(t, "registry.example a=127.0.0.1")
	file := w.locate("a.flotilla")
	w.put("initial.yaml", w.read("initial.yaml")+`robots:
  - {name: ci, secretFrom: {file: ci.secret}}
  - {name: cd, secretFrom: {env: CD_SECRET}}
upstreams:
  - {host: old.example, caFrom: {file: ca.crt}}
`)
	w.do("init", "the nodes need CD_SECRET, ci.secret;")

	m := newMachine(t, "127.0.0.1")
	m.environ = append(m.environ, "CD_SECRET="+rand.Text())
	m.wantRefusal(file, m.locate("ci.secret")+": no such file")
	m.put("ci.secret", rand.Text())
	m.wantRefusal(file, `"CD_SECRET" is not set`)
	m.wantRefusal(file, "such a variable into flotilla.env")

	m.put("flotilla.service.d/secrets.conf", "[Service]\nEnvironmentFile="+m.locate("secrets")+"\n")
	m.put("secrets", `CD_SECRET="`+rand.Text()+`"`)
	m.do("install " + file)
	m.do("config validate --strict " + m.locate("flotilla.env"))
	m.put("secrets", "")
	m.fails(`"CD_SECRET" is not set`, "", "config", "validate", "--strict", m.locate("flotilla.env"))
}
