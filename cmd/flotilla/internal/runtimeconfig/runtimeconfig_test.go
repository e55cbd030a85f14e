package runtimeconfig

import (
	"bytes"
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func nodeURLs(t testing.TB, texts ...string) (all []*url.URL) {
	t.Helper()
	for _, text := range texts {
		u, err := url.Parse(text)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, u)
	}
	return all
}

// TestMirrorFragments holds what each client is given, for nodes with and without TLS.
func TestMirrorFragments(t *testing.T) {
	plain := Setup{Nodes: nodeURLs(t, "http://a.example:5000", "http://b.example:5000"), Registries: []string{"docker.io", "registry.example:5000"}}
	secure := Setup{
		Nodes: nodeURLs(t, "https://a.example:443"), Registries: []string{"ghcr.io"}, Only: true,
		CAFile: `/etc/my "ca".pem`, CAPEM: "-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----\n",
	}
	kept := secure
	kept.Only = false
	for _, row := range []struct {
		client, golden string
		setup          Setup
	}{
		{"containerd", "containerd", plain},
		{"containerd", "containerd-only", secure},
		{"docker", "docker", plain},
		{"podman", "podman", plain},
		{"podman", "podman-only", secure},
		{"buildkit", "buildkit", plain},
		{"buildkit", "buildkit-tls", kept},
		{"k3s", "k3s", plain},
		{"k3s", "k3s-only", secure},
		{"openshift", "openshift", plain},
		{"openshift", "openshift-only", secure},
		{"talos", "talos", plain},
		{"talos", "talos-only", secure},
	} {
		t.Run(row.golden, func(t *testing.T) {
			client := runtimeNamed(t, row.client)
			fragments, err := client.Render(row.setup)
			if err != nil {
				t.Fatal(err)
			}
			var got bytes.Buffer
			if err := Print(&got, Files(fragments)); err != nil {
				t.Fatal(err)
			}
			file := filepath.Join("testdata", row.golden+".txt")
			if os.Getenv("GOLDEN") != "" {
				if err := os.WriteFile(file, got.Bytes(), 0o644); err != nil {
					t.Fatal(err)
				}
			}
			want, err := os.ReadFile(file)
			if err != nil || got.String() != string(want) {
				t.Errorf("%v; got\n%s\nwant\n%s", err, got.String(), want)
			}
			for _, f := range fragments { // each is a whole file in its own right
				if f.file == "" {
					continue
				}
				if _, err := addFragment(nil, f); err != nil {
					t.Errorf("%s: %v", f.file, err)
				}
			}
		})
	}
}

func runtimeNamed(t testing.TB, name string) Runtime {
	t.Helper()
	runtime, err := Lookup(name, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	return runtime
}

func TestMirrorRefusals(t *testing.T) {
	all := Setup{Nodes: nodeURLs(t, "http://a.example:5000"), Registries: []string{"*"}}
	for _, name := range []string{"podman", "buildkit", "openshift"} {
		if _, err := runtimeNamed(t, name).Render(all); err == nil {
			t.Errorf("%s takes a setting for all registries", name)
		}
	}
	if _, err := runtimeNamed(t, "buildkit").Render(Setup{Nodes: all.Nodes, Registries: []string{"docker.io"}, Only: true}); err == nil {
		t.Error("BuildKit is said to leave the registry alone")
	}
}

// TestAddFragment: what others wrote stays byte for byte, and what was added goes
// without a trace.
func TestAddFragment(t *testing.T) {
	host := Fragment{file: "hosts.toml", text: "[host.\"http://a\"]\n  ca = \"x\"\n"}
	only := Fragment{file: "hosts.toml", text: "server = \"http://a\"\n[host.\"http://a\"]\n"}
	keys := Fragment{file: "registries.yaml", parentKey: "mirrors", text: "\"docker.io\":\n  endpoint:\n    - \"http://a\"\n"}
	for _, row := range []struct {
		name, old string
		f         Fragment
		want      string // "" where it is refused; | stands for the Fragment
	}{
		{"an empty file", "", host, "|"},
		{"keys of the top", "server = \"https://x\"\n", host, "server = \"https://x\"\n|"},
		{"no last line end", "server = \"https://x\"", host, "server = \"https://x\"\n|"},
		{"another host", "server = \"https://x\"\n\n# mine\n[host.\"https://b\"]\n", host, "server = \"https://x\"\n\n|# mine\n[host.\"https://b\"]\n"},
		{"line ends of Windows", "# mine\r\n[host.\"https://b\"]\r\n", host, "|# mine\r\n[host.\"https://b\"]\r\n"},
		{"Windows without a last line end", "a = 1\r\nb = 2", host, "a = 1\r\nb = 2\r\n|"},
		{"the same host", "[host.\"http://a\"]\n  ca = \"y\"\n", host, ""},
		{"another server", "server = \"https://x\"\n", only, ""},
		{"an array that looks like a table", "x = [\n  [1],\n]\n", host, ""},
		{"a string that looks like a table", "x = '''\n[a]\n'''\n", host, ""},
		{"a nested string that looks like a table", "x.y = '''\n[a]\n'''\n", host, ""},
		{"not TOML", "server: x\n", host, ""},
		{"UTF-16", "s\x00=\x001\x00", host, ""},
		{"a byte-order mark", "\uFEFFserver = \"x\"\n", host, ""},
		{"Latin-1", "# M\xfcller\n", host, ""},
		{"empty YAML", "# nothing yet\n", keys, "# nothing yet\n|"},
		{"YAML of others", "---\n# mine\nconfigs:\n  x: {}\n", keys, "---\n|# mine\nconfigs:\n  x: {}\n"},
		{"other mirrors", "mirrors: # mine\n    # quay\n    quay.io:\n        endpoint: [x]\n", keys, "mirrors: # mine\n|    # quay\n    quay.io:\n        endpoint: [x]\n"},
		{"a key without value", "mirrors:\nconfigs:\n", keys, "mirrors:\n|configs:\n"},
		{"the same mirror", "mirrors:\n  docker.io:\n    endpoint: [x]\n", keys, ""},
		{"YAML in one line", "mirrors: {quay.io: {endpoint: [x]}}\n", keys, ""},
		{"a list", "- x\n", keys, ""},
	} {
		t.Run(row.name, func(t *testing.T) {
			got, err := addFragment([]byte(row.old), row.f)
			if row.want == "" {
				if err == nil {
					t.Fatalf("not refused: %q", got)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			before, after, _ := strings.Cut(row.want, "|")
			if (!bytes.HasPrefix(got, []byte(before+beginMarker)) && !bytes.HasPrefix(got, []byte(before+"  "+beginMarker))) || !bytes.HasSuffix(got, []byte(after)) {
				t.Errorf("got %q, want it around %q", got, row.want)
			}
			if crlf := bytes.Count(got, []byte("\r\n")); crlf > 0 && crlf != bytes.Count(got, []byte("\n")) {
				t.Errorf("got %q, want one kind of line end", got)
			}
			if rest, found, err := removeFragments(got); err != nil || !found || string(rest) != row.old {
				t.Errorf("taken back: %q, %t, %v, want %q", rest, found, err, row.old)
			}
		})
	}
}

// checkTakenBack adds a fragment to a file and expects the file back.
func checkTakenBack(t *testing.T, file string, old []byte) {
	t.Helper()
	if _, had, err := removeFragments(old); had || err != nil {
		return // no file that flotilla has not written to
	}
	f := Fragment{file: file, text: "\"docker.io\" = 1\n"}
	if strings.HasSuffix(file, ".yaml") {
		f = Fragment{file: file, parentKey: "mirrors", text: "docker.io:\n  x: 1\n"}
	}
	added, err := addFragment(old, f)
	if err != nil {
		return
	}
	if rest, found, err := removeFragments(added); err != nil || !found || !bytes.Equal(rest, old) {
		t.Errorf("%s: %q became %q, then %q (%v)", file, old, added, rest, err)
	}
}

// TestFragmentsTakenBack does so with files made of pieces that matter.
func TestFragmentsTakenBack(t *testing.T) {
	pieces := []string{"mirrors:", "configs:", " ", "  ", "\n", "\n", "\r\n", "# x", "a: 1", "b = 2", "[t]", "[[u]]", "'''", `"""`, "|", "---", "{}", "c:", "- d", "x = [", "]"}
	random := rand.New(rand.NewPCG(1, 2))
	for range 20_000 {
		var old []byte
		for range random.IntN(12) {
			old = append(old, pieces[random.IntN(len(pieces))]...)
		}
		checkTakenBack(t, "x.toml", old)
		checkTakenBack(t, "x.yaml", old)
		checkTakenBack(t, "x.crt", old)
	}
}

func FuzzFragmentsTakenBack(f *testing.F) {
	f.Add([]byte("mirrors:\n  quay.io:\n    x: 1"))
	f.Add([]byte("a = 1\r\n# x\r\n[b]"))
	f.Add([]byte("\r"))
	f.Fuzz(func(t *testing.T, old []byte) {
		checkTakenBack(t, "x.toml", old)
		checkTakenBack(t, "x.yaml", old)
	})
}

// TestMirrorFiles writes to a folder, writes something else, and takes it back.
func TestMirrorFiles(t *testing.T) {
	root := t.TempDir()
	put := func(name, text string) {
		t.Helper()
		file := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	put("etc/containerd/certs.d/docker.io/hosts.toml", "server = \"https://x\"")
	put("etc/containerd/certs.d/r.example_5000_/hosts.toml", "")
	before := tree(t, root)
	client := runtimeNamed(t, "containerd")
	install := func(registries ...string) error {
		setup := Setup{Nodes: nodeURLs(t, "http://a.example:5000"), Registries: registries}
		var fragments []Fragment
		if len(registries) > 0 {
			var err error
			if fragments, err = client.Render(setup); err != nil {
				t.Fatal(err)
			}
		}
		_, err := client.Install(root, fragments)
		return err
	}
	if err := install("docker.io", "r.example:5000", "quay.io"); err != nil {
		t.Fatal(err)
	}
	full := tree(t, root)
	for _, name := range []string{"docker.io", "r.example_5000_", "quay.io"} {
		if !strings.Contains(full["/etc/containerd/certs.d/"+name+"/hosts.toml"], "a.example") {
			t.Errorf("%s does not name the node: %q", name, full)
		}
	}
	if err := install("docker.io", "r.example:5000", "quay.io"); err != nil || fmt.Sprint(tree(t, root)) != fmt.Sprint(full) {
		t.Errorf("a second time: %v, %q", err, tree(t, root))
	}
	if err := install("docker.io"); err != nil || tree(t, root)["/etc/containerd/certs.d/quay.io/hosts.toml"] != "" {
		t.Errorf("one registry less: %v, %q", err, tree(t, root))
	}
	put("etc/containerd/certs.d/ghcr.io/ca.crt", "x")
	if err := install("docker.io", "ghcr.io"); err == nil || !strings.Contains(err.Error(), "ca.crt") {
		t.Errorf("certificates switched off: %v", err)
	}
	if err := os.RemoveAll(filepath.Join(root, "etc/containerd/certs.d/ghcr.io")); err != nil {
		t.Fatal(err)
	}
	if err := install(); err != nil {
		t.Fatal(err)
	}
	delete(before, "/etc/containerd/certs.d/r.example_5000_/hosts.toml") // was empty
	if after := tree(t, root); fmt.Sprint(after) != fmt.Sprint(before) {
		t.Errorf("taken back: %q, want %q", after, before)
	}
}

// tree reads all files below a folder.
func tree(t *testing.T, root string) map[string]string {
	t.Helper()
	files := map[string]string{}
	err := filepath.WalkDir(root, func(path string, d os.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		b, err := os.ReadFile(path)
		files[strings.TrimPrefix(path, root)] = string(b)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

func TestDiagnoseContainerd(t *testing.T) {
	const (
		v2, v3  = "[plugins.'io.containerd.grpc.v1.cri'.registry]\n", "[plugins.'io.containerd.cri.v1.images'.registry]\n"
		one     = "config_path = '/etc/containerd/certs.d'\n"
		two     = "config_path = '/etc/docker/certs.d:/etc/containerd/certs.d'\n"
		imports = "imports = ['conf.d/*.toml']\n"
	)
	for _, row := range []struct {
		config, imported, dir, problem string
		isFatal                        bool
	}{
		{config: "", problem: "is not set to a directory"},
		{config: "version = 3\n" + v3 + one},
		{config: "version = 2\n" + v2 + "config_path = '/srv/hosts'\n", dir: "/srv/hosts"},
		{config: "[plugins.cri.registry]\n" + one},
		{config: "version = 3\n" + v3 + two, problem: "two directories"},
		{config: "version = 2\n", problem: "io.containerd.grpc.v1.cri"},
		{config: "plugins = 1\n", problem: "is not set to a directory"},
		{config: "=", problem: "cannot be read"},
		{config: v3 + one, problem: "containerd 1 ignores: Kubernetes may bypass the mesh until you set\n  version = 2"},
		{config: "version = 2\n" + v3 + one, problem: "containerd 1 ignores"},
		{config: "version = 2\n" + v2 + "config_path = ''\n" + v3 + one, problem: "is not set to a directory"},
		{config: "version = 2\n" + imports, imported: v2 + one},
		{config: "version = 3\n" + imports + v3 + one, imported: v3 + two, problem: "/etc/containerd/conf.d/a.toml lists two"},
		{config: "version = 2\n" + imports + v2 + one, imported: "[plugins.'io.containerd.grpc.v1.cri'.containerd]\n", problem: "replaces the whole section"},
		{config: "version = 2\n" + v2 + "mirrors.'docker.io'.endpoint = ['https://m.example']\n", problem: "GKE", isFatal: true},
		{config: "version = 3\ndisabled_plugins = ['io.containerd.grpc.v1.cri']\n", problem: "mirror config talos", isFatal: true},
	} {
		d, err := diagnoseContainerd(machine(t, configFile, row.config, "etc/containerd/conf.d/a.toml", row.imported), DefaultContainerdConfig)
		if err != nil || d.HostsDir != cmp.Or(row.dir, defaultContainerdHostsDir) || d.IsFatal != row.isFatal ||
			(row.problem == "") != (d.Problem == "") || !strings.Contains(d.Problem, row.problem) {
			t.Errorf("%q: %+v, %v", row.config, d, err)
		}
	}
}

// containerd reads a nested import after all direct ones, and no file twice.
func TestNestedImports(t *testing.T) {
	const setting = "[plugins.'io.containerd.cri.v1.images'.registry]\nconfig_path = "
	root := machine(t,
		configFile, "version = 3\nimports = ['conf.d/*.toml']\n",
		"etc/containerd/conf.d/a.toml", "imports = ['more/c.toml']\n",
		"etc/containerd/conf.d/b.toml", setting+"'/direct'\n",
		"etc/containerd/conf.d/more/c.toml", "imports = ['../*.toml', '/etc/containerd/config.toml']\n"+setting+"'/nested'\n")
	if d, err := diagnoseContainerd(root, DefaultContainerdConfig); err != nil || d != (Diagnosis{HostsDir: "/nested"}) {
		t.Errorf("%+v, %v", d, err)
	}
}

// TestIPv6Hosts: containerd 1 rejects brackets in a table's name, and containerd 2 reads hosts only from tables.
func TestIPv6Hosts(t *testing.T) {
	const table, dotted = `[host."http://[fd00::1]:5000"]`, `host."http://[fd00::1]:5000".capabilities = `
	for _, row := range []struct {
		major         int
		only, isRisky bool
		want          string
	}{{major: 1, want: dotted}, {major: 2, want: table}, {major: 2, only: true, want: table}, {only: true, want: dotted}, {want: table, isRisky: true}} {
		s := Setup{Nodes: nodeURLs(t, "http://[fd00::1]:5000"), Registries: []string{"docker.io"}, Only: row.only, ContainerdMajor: row.major, Username: "a"}
		text, found := configure(t, "containerd", t.TempDir(), s)
		if !strings.Contains(text, row.want) || strings.Contains(fmt.Sprint(found.Warnings), "IPv6") != row.isRisky {
			t.Errorf("%+v: %q\n%s", row, found, text)
		}
	}
}

func TestNameOfCentreKeepsItsFallback(t *testing.T) {
	s := Setup{Nodes: nodeURLs(t, "http://a.example"), Registries: []string{"centre.example"}, Name: "centre.example"}
	for _, s.NameIsCentre = range []bool{false, true} {
		if text, _ := configure(t, "containerd", t.TempDir(), s); strings.Contains(text, "server =") == s.NameIsCentre {
			t.Errorf("the name is the centre's: %t\n%s", s.NameIsCentre, text)
		}
	}
}

func TestCRIOMustBeReloaded(t *testing.T) {
	beside, err := Lookup("podman", machine(t, "etc/crio/crio.conf", ""))
	if err != nil || beside.RestartHint == "" || runtimeNamed(t, "crio").RestartHint == "" || runtimeNamed(t, "podman").RestartHint != "" {
		t.Errorf("podman beside CRI-O: %q, %v", beside.RestartHint, err)
	}
}

func TestAnUpgradeDoesNotRewriteInstalledFiles(t *testing.T) {
	fragment := Fragment{file: "hosts.toml", text: "a = 1\n"}
	writeReleasedFile := func(text string) (root string) {
		root = t.TempDir()
		content := "# flotilla: begin (flotilla mirror config --remove takes this part back)\n" + text + "# flotilla: end\n"
		if err := os.WriteFile(filepath.Join(root, fragment.file), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		return root
	}
	for installed, want := range map[string]int{"a = 1\n": 0, "a = 2\n": 1} {
		changes, err := Runtime{}.Install(writeReleasedFile(installed), []Fragment{fragment})
		if err != nil || len(changes) != want {
			t.Errorf("%q: the command makes %d changes, %v", installed, len(changes), err)
		}
		root := writeReleasedFile(managedRemark + installed)
		j := &journal{root: root, file: filepath.Join(root, "journal.json")}
		if err := j.install(fragment); err != nil || len(j.changes) != want {
			t.Errorf("%q: the agent makes %d changes, %v", installed, len(j.changes), err)
		}
	}
}
