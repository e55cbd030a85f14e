package runtimeconfig

import (
	"bytes"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// machine returns a root directory with files, given as pairs of name and text.
func machine(t *testing.T, files ...string) string {
	t.Helper()
	root := t.TempDir()
	for i := 0; i < len(files); i += 2 {
		file := filepath.Join(root, files[i])
		if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, []byte(files[i+1]), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

// configure inspects, and installs unless there is a conflict. It returns the printed files.
func configure(t *testing.T, client, root string, s Setup) (string, Findings) {
	t.Helper()
	r := runtimeNamed(t, client)
	s, findings := r.Inspect(root, s)
	fragments, err := r.Render(s)
	if err == nil && r.HasFiles() && len(findings.Conflicts) == 0 {
		_, err = r.Install(root, fragments)
	}
	var out bytes.Buffer
	if err := errors.Join(err, Print(&out, Files(fragments))); err != nil {
		t.Fatal(err)
	}
	return out.String(), findings
}

// TestExistingSettings: a setting of others is carried over, named in a warning, or a conflict.
func TestExistingSettings(t *testing.T) {
	const (
		conf     = podmanRegistries
		entry    = "[[registry]]\nlocation = \"r.example\"\n"
		insecure = entry + "insecure = true\n"
		mirror   = "[[registry.mirror]]\nlocation = \"m.example\"\npull-from-mirror = \"digest-only\"\n"
		defaults = "etc/containerd/certs.d/_default/hosts.toml"
		own      = "etc/containerd/certs.d/r.example/hosts.toml"
		peer     = "[host.\"http://peer.example\"]\n"
		daemon   = `{"insecure-registries": ["r.example", "m.example"], "registry-mirrors": ["https://m.example/", "http://a.example"]}`
		k3sAll   = "server = \"\"\ncapabilities = [\"pull\", \"resolve\", \"push\"]\n" + peer
		account  = "configs:\n  r.example:\n    auth: {username: ann}\n"
	)
	k3sRegistries, k3sConfig := k3s.registriesFile(), k3s.configFile()
	for _, row := range []struct {
		name, client, registries      string
		files                         []string
		only, https                   bool
		has, lacks, warning, conflict string
	}{
		{name: "insecure", client: "podman", files: []string{conf, insecure}, has: "location = \"r.example\"\ninsecure = true", warning: "is copied"},
		{name: "insecure in version 1", client: "podman", files: []string{conf, "[registries.insecure]\nregistries = ['r.example']\n"}, has: "\"r.example\"\ninsecure = true", warning: "is copied"},
		{name: "blocked", client: "podman", registries: "docker.io r.example", files: []string{conf, entry + "blocked = true\n"}, has: "docker.io", lacks: "r.example", warning: "blocks it"},
		{name: "blocked domain", client: "podman", registries: "x.r.example:5000", files: []string{conf, "[[registry]]\nprefix = '*.example'\nblocked = true\n"}, lacks: "prefix", warning: "blocks it"},
		{name: "blocked with mirrors", client: "podman", files: []string{conf, entry + "blocked = true\n" + mirror}, has: "blocked = true", warning: "is copied"},
		{name: "mirrors", client: "podman", files: []string{conf, entry + mirror}, has: "a.example/r.example\"\ninsecure = true\n" + mirror, warning: "is copied"},
		{name: "location", client: "podman", files: []string{conf, "[[registry]]\nprefix = 'r.example'\nlocation = 'm.example/r'\n"}, has: `location = "m.example/r"`, warning: "is copied"},
		{name: "earlier drop-in", client: "podman", files: []string{conf, insecure, conf + ".d/00.conf", entry}, lacks: "\"r.example\"\ninsecure"},
		{name: "later drop-in", client: "podman", files: []string{conf + ".d/zz.conf", entry}, conflict: "zz.conf"},
		{name: "longer prefix", client: "podman", files: []string{conf, "[[registry]]\nlocation = 'r.example/team'\n"}, warning: "r.example/team has an entry"},
		{name: "only keeps pushes verified", client: "podman", only: true, has: "location = \"a.example/r.example\"\n[[registry.mirror]]\nlocation = \"a.example/r.example\"\ninsecure"},
		{name: "only and insecure", client: "podman", only: true, https: true, files: []string{conf, insecure}, conflict: "is insecure in"},
		{name: "only and mirrors", client: "podman", only: true, files: []string{conf, entry + mirror}, lacks: "m.example", warning: "is replaced"},
		{name: "unreadable", client: "podman", files: []string{conf, "="}, conflict: "cannot be read"},

		{name: "insecure", client: "docker", files: []string{dockerDaemonFile, daemon}, has: "server = \"http://r.example\"\nskip_verify = true", warning: "are copied"},
		{name: "mirrors", client: "docker", registries: "docker.io", files: []string{dockerDaemonFile, daemon}, has: "[host.\"https://m.example\"]\n  capabilities = [\"pull\", \"resolve\"]\n  skip_verify = true", warning: "are copied"},
		{name: "all registries", client: "docker", registries: "*", files: []string{dockerDaemonFile, daemon}, has: "r.example/hosts.toml\nserver = ", warning: "docker.io in"},
		{name: "network", client: "docker", registries: "10.0.0.1:5000", files: []string{dockerDaemonFile, `{"insecure-registries": ["10.0.0.0/8"]}`}, has: "skip_verify", warning: "list those hosts"},
		{name: "only", client: "docker", only: true, files: []string{dockerDaemonFile, daemon}, lacks: "skip_verify", warning: "no longer apply"},
		{name: "classic store", client: "docker", files: []string{dockerDaemonFile, `{"features": {"containerd-snapshotter": false}}`}, warning: "ignores these files"},

		{name: "nothing set", client: "containerd", lacks: "referrers"},
		{name: "default mirrors", client: "containerd", files: []string{defaults, peer}, warning: "no longer applies to r.example"},
		{name: "default of K3s", client: "containerd", files: []string{defaults, k3sAll}, warning: "no longer applies to r.example"},
		{name: "default that forbids tags", client: "containerd", files: []string{defaults, "capabilities = ['pull']\n"}, conflict: "would no longer apply"},
		{name: "default server", client: "containerd", files: []string{defaults, "server = 'https://m.example'\n"}, conflict: "would no longer apply"},
		{name: "default authority", client: "containerd", files: []string{"etc/containerd/certs.d/_default/ca.crt", "x"}, conflict: "would no longer apply"},
		{name: "default already hidden", client: "containerd", files: []string{defaults, peer, own, peer}},
		{name: "folder beside all", client: "containerd", registries: "*", files: []string{own, peer}, warning: `"*" does not apply`},
		{name: "only and other hosts", client: "containerd", only: true, files: []string{own, peer}, warning: "still asked"},
		{name: "only ends pushes", client: "containerd", only: true, warning: "no longer push"},

		{name: "account", client: "k3s", files: []string{k3sRegistries, account}},
		{name: "same mirror", client: "k3s", files: []string{k3sRegistries, "mirrors:\n  r.example:\n  quay.io:\n"}, conflict: "an entry for r.example under mirrors"},
		{name: "same wildcard", client: "k3s", registries: "*", files: []string{k3sRegistries, "mirrors:\n  '*':\n"}, conflict: "an entry for * under mirrors"},
		{name: "only and account", client: "k3s", only: true, files: []string{k3sRegistries, account}, conflict: "--only would not hold"},
		{name: "all and account", client: "k3s", registries: "*", files: []string{k3sRegistries, account}, warning: `"*" does not apply`},
		{name: "mirrors for all", client: "k3s", files: []string{k3sRegistries, "mirrors:\n  '*':\n"}, warning: "no longer apply to r.example"},
		{name: "only and other mirrors", client: "k3s", only: true, files: []string{k3sRegistries, "mirrors:\n  quay.io:\n"}, warning: "ends the fallback"},
		{name: "another file", client: "k3s", files: []string{k3sConfig, "private-registry: /srv/r.yaml\n"}, conflict: "/srv/r.yaml"},
		{name: "files", client: "rke2", only: true, files: []string{k3sRegistries, account}, has: "# /etc/rancher/rke2/config.yaml.d/flotilla.yaml", lacks: "k3s"},
		{name: "only and account", client: "rke2", only: true, files: []string{"etc/rancher/rke2/registries.yaml", account}, conflict: "RKE2 falls back"},

		{name: "plain HTTP", client: "openshift", has: `"a.example/r.example"`, lacks: "NeverContactSource", warning: "insecureRegistries"},
	} {
		t.Run(row.client+"/"+row.name, func(t *testing.T) {
			root := machine(t, row.files...)
			before := fmt.Sprint(tree(t, root))
			s := Setup{Nodes: nodeURLs(t, "http://a.example"), Registries: []string{"r.example"}, Only: row.only}
			if row.registries != "" {
				s.Registries = strings.Fields(row.registries)
			}
			if row.https {
				s.Nodes[0].Scheme = "https"
			}
			says := func(lines []string, want string) bool {
				return (len(lines) == 0) == (want == "") && strings.Contains(strings.Join(lines, "\n"), want)
			}
			for run := range 2 { // the second run must not take the first one's fragments for settings of others
				text, found := configure(t, row.client, root, s)
				if !strings.Contains(text, row.has) || (row.lacks != "" && strings.Contains(text, row.lacks)) || !says(found.Conflicts, row.conflict) || !says(found.Warnings, row.warning) {
					t.Errorf("run %d: %q\n%s", run, found, text)
				}
			}
			if _, err := runtimeNamed(t, row.client).Install(root, nil); err != nil || fmt.Sprint(tree(t, root)) != before {
				t.Errorf("after removal: %v, %q", err, tree(t, root))
			}
		})
	}
}

func TestReferrersCapability(t *testing.T) {
	s := Setup{Nodes: nodeURLs(t, "http://a.example"), Registries: []string{"docker.io"}, Referrers: true}
	if text, _ := configure(t, "containerd", t.TempDir(), s); !strings.Contains(text, `["pull", "resolve", "referrers"]`) {
		t.Error(text)
	}
}

func TestTakenOver(t *testing.T) {
	s := Setup{Nodes: nodeURLs(t, "https://a.example"), Registries: []string{"old.example:5000"}, TakenOver: []string{"old.example:5000"}}
	const host = "override_path = true\ndial_timeout = \"6s\"\n"
	const hosts = "server = \"https://a.example/v2/old.example_5000\"\n" + host + "[host.\"https://a.example/v2/old.example_5000\"]\n  override_path = true\n"
	for client, want := range map[string]string{
		"containerd": hosts, "docker": hosts, "talos": "skipFallback: true", "k3s": "endpoint", "buildkit": "mirrors",
		"podman": "prefix = \"old.example:5000\"\nlocation = \"a.example/old.example_5000\"\n",
	} {
		text, found := configure(t, client, t.TempDir(), s)
		if !strings.Contains(text, want) || strings.Contains(text, "capabilities") || (len(found.Warnings) == 0) != (want == hosts) {
			t.Errorf("%s: %q\n%s", client, found, text)
		}
	}
}

// TestLogin: only the owner can read a file with the password, and removal leaves none of it.
func TestLogin(t *testing.T) {
	s := Setup{Nodes: nodeURLs(t, "https://a.example", "https://b.example"), Registries: []string{"docker.io"}, Only: true, Username: "edge", Password: `s"#: t`}
	for _, row := range []struct{ client, file, old, want string }{
		{"containerd", "etc/containerd/certs.d/docker.io/hosts.toml", "# mine\n", `header = { Authorization = "Basic ` + s.basicCredentials()},
		{"k3s", k3s.registriesFile(), "# mine\n", `password: "s\"#: t"`},
		{"podman", podmanAuthFile, "{\n\t\"auths\": {\n\t\t\"quay.io\": {\n\t\t\t\"auth\": \"x\"\n\t\t}\n\t},\n\t\"credHelpers\": {}\n}\n", s.basicCredentials()},
	} {
		root := machine(t, row.file, row.old)
		file := filepath.Join(root, row.file)
		for range 2 { // the second run changes only the mode
			printed, _ := configure(t, row.client, root, s)
			info, err := os.Stat(file)
			if text := tree(t, root)["/"+row.file]; err != nil || strings.Count(text, row.want) < 2 || !strings.Contains(printed, "0600") {
				t.Fatalf("%s: %v\n%s", row.client, err, text)
			}
			if mode := info.Mode().Perm(); mode != 0o600 && runtime.GOOS != "windows" {
				t.Errorf("%s: the mode is %v", row.client, mode)
			}
			if err := os.Chmod(file, 0o644); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := runtimeNamed(t, row.client).Install(root, nil); err != nil || len(tree(t, root)) != 1 || tree(t, root)["/"+row.file] != row.old {
			t.Errorf("%s after removal: %v, %q", row.client, err, tree(t, root))
		}
	}
	if text, _ := configure(t, "talos", t.TempDir(), s); !strings.Contains(text, "kind: RegistryAuthConfig\nname: \"b.example\"\nusername: \"edge\"") {
		t.Error(text)
	}
	if _, err := addLogins([]byte(`{"auths": {"a.example": {}}}`), renderPodmanLogin(s)); err == nil {
		t.Error("another login to a node is replaced")
	}
	s.Only = false
	if _, err := runtimeNamed(t, "buildkit").Render(s); err == nil || !strings.Contains(err.Error(), "docker login a.example") {
		t.Errorf("BuildKit: %v", err)
	}
}

func TestK3sEntryForANodeConflictsOnlyWithALogin(t *testing.T) {
	for username, want := range map[string]int{"": 0, "edge": 1} {
		root := machine(t, k3s.registriesFile(), "configs:\n  a.example:\n    tls: {insecure_skip_verify: true}\n")
		s := Setup{Nodes: []*url.URL{{Scheme: "https", Host: "a.example"}}, Registries: []string{"r.example"}, Username: username}
		_, findings := configure(t, "k3s", root, s)
		if got := strings.Count(fmt.Sprint(findings.Conflicts), "an entry for a.example under configs"); got != want {
			t.Errorf("as %q: %+v", username, findings)
		}
	}
}
