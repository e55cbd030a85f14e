package e2e

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
)

// TestValidateFindsMistakes: settings that would be skipped, or could not work, are errors.
func TestValidateFindsMistakes(t *testing.T) {
	t.Parallel()
	l := newLaptop(t, build(t))
	const good = "settings are valid"
	for line, want := range map[string]string{
		"FLOTILLA_ADVERTISE=127.0.0.1:5001":               "without a port",
		"FLOTILLA_ADVERTISE=[::1]:5001":                   "without a port",
		"FLOTILLA_ADVERTISE=::1":                          good,
		"FLOTILLA_LISTEN=127.0.0.1:5001":                  "--listen and --peer-listen",
		"FLOTILLA_WEIGHT=-1":                              good,
		"export FLOTILLA_ZONE=a":                          "without export",
		"FLOTILA_JOIN=127.0.0.1:5002":                     "did you mean FLOTILLA_JOIN?",
		"FLOTILLA_DATA=/srv/f # big disk":                 "line 1: the comment",
		`FLOTILLA_DATA="disk #2"`:                         good,
		"\xff\xfeA\x00=\x001\x00":                         "is UTF-16",
		"\uFEFFFLOTILLA_ZONE=a":                           "byte-order mark",
		"\uFEFF# zone\r\nFLOTILLA_ZONE=a":                 good,
		"FLOTILLA_ZONE=a\n# f\xfcr":                       "line 2 is not UTF-8",
		"FLOTILLA_PUBLIC_URL=registry.example":            "--public-url",
		"FLOTILLA_PUBLIC_URL=https://a.example/registry":  "without a path",
		"FLOTILLA_PUBLIC_URL=https://a.example/":          good,
		"FLOTILLA_REPLICAS=0":                             "--replicas 0",
		"FLOTILLA_HTPASSWD=none":                          "--htpasswd",
		"FLOTILLA_TLS_CERT=a.env\nFLOTILLA_TLS_KEY=a.env": "holds no certificate",
		"FLOTILLA_AUDIT_LOG=none/audit.log":               "none does not exist",
		"FLOTILLA_AUDIT_LOG=flotilla-data/audit.log":      good,
		"FLOTILLA_DATA=a.env":                             "is not a directory",
		"FLOTILLA_SECRET_FILE=a.env":                      "is not base64",
		"FLOTILLA_JOIN=127.0.0.1:5002":                    "copy mesh.secret",
		"FLOTILLA_DATA=~/fl":                              "only a shell expands ~",
		"FLOTILLA_DATA=./~/fl":                            good,
		"FLOTILLA_WEIGHT=0100":                            "write 64 or 100",
		"FLOTILLA_WEIGHT=07":                              good,
		"FLOTILLA_CACHE_SIZE=80":                          "80 bytes",
		"FLOTILLA_ZONE=Default":                           "which is another one",
		"NO_PROXY=localhost":                              good,
	} {
		if out, err := l.run("", "config", "validate", "--strict", l.save("a.env", line)); (err == nil) != (want == good) || !strings.Contains(out, want) {
			t.Errorf("%s: %v: %s", line, err, out)
		}
	}
	l.says([]string{good}, "", "config", "validate", "--htpasswd", "none", "--skip-files")
}

// TestValidateIsStrictByDefault: settings that work, here or on another machine, pass only with --strict=false.
func TestValidateIsStrictByDefault(t *testing.T) {
	t.Parallel()
	l := newLaptop(t, build(t))
	for _, flag := range []string{"--htpasswd=none", "--weight=0100", "--cache-size=80", "--data=~/fl"} {
		name, _, _ := strings.Cut(flag, "=")
		l.says([]string{"warning: " + name, "settings are valid"}, "", "config", "validate", "--strict=false", flag)
		l.fails(name, "", "config", "validate", flag)
	}
	l.fails("--replicas 0", "", "config", "validate", "--replicas=0")
	l.fails("none.yaml", "", "config", "validate", "--apply=none.yaml")
}

// TestAdvertiseWithPort: the node starts, and others can join it.
func TestAdvertiseWithPort(t *testing.T) {
	t.Parallel()
	gossip := reservePort(t)
	r := newRegistry(t, "--name", "first", "--gossip-listen", gossip, "--advertise", reservePort(t))
	newRegistry(t, "--name", "second", "--join", gossip, "--secret-file", r.secret).ok("status", "first", "second")
}

// TestValidateRefusesWhatServeRefuses gives both commands the same settings.
func TestValidateRefusesWhatServeRefuses(t *testing.T) {
	t.Parallel()
	for _, row := range []struct{ args, file, text, want string }{
		{"--replicas 0", "", "", "--replicas 0"},
		{"--stop-timeout -1s", "", "", "--stop-timeout"},
		{"--log-level loud", "", "", "--log-level"},
		{"--public-url registry.example", "", "", "--public-url"},
		{"--tls-cert f --tls-key f", "f", "", "--tls-cert"},
		{"--htpasswd none", "", "", "none"},
		{"--audit-log f/audit.log", "f", "", "not a directory"},
		{"--data f/data", "f", "", "not a directory"},
		{"--data .", "node.json", "{", "node.json is damaged"},
		{"--secret-file none/secret", "", "", "none"},
		{"--apply none.yaml", "", "", "none.yaml"},
		{"--apply f", "f", "", "--apply"},
		{"--apply f", "f", "pins: []\nrobotz: []", "line 2"},
		{"--apply f", "f", "robots:\n- {name: ci, secretFrom: {file: none}}", "line 2"},
		{"--apply f", "f", "upstreams:\n- {host: a.example, url: 'ftp://a'}", "line 2"},
		{"--apply f", "f", "syncs:\n- {repo: a.example/app, hours: night}", "line 2"},
		{"--apply f", "f", "pins:\n- {zone: 'a b', repo: app}", "line 2"},
		{"--expect a --name a", "", "", "copy mesh.secret"},
		{"--metrics-listen 192.0.2.1:5003", "", "", "--metrics-listen"}, // an address for documentation, which no machine has
	} {
		dir := t.TempDir()
		if row.file != "" {
			if err := os.WriteFile(filepath.Join(dir, row.file), []byte(row.text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		for _, command := range []string{"config validate --strict", "serve"} {
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			cmd := exec.CommandContext(ctx, build(t), strings.Fields(command+" --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 --gossip-listen 127.0.0.1:0 "+row.args)...)
			cmd.Dir = dir
			if out, err := cmd.CombinedOutput(); exitCode(err) <= 0 || !strings.Contains(string(out), row.want) {
				t.Errorf("%s %s: %v: %s", command, row.args, err, out)
			}
			cancel()
		}
	}
}

func TestConfigValidate(t *testing.T) {
	t.Parallel()
	bin := build(t)
	good, bad := filepath.Join(t.TempDir(), "good"), filepath.Join(t.TempDir(), "bad")
	for path, text := range map[string]string{
		good: "zone: paris\n", bad: "zon: paris\n",
		good + ".env": "# where it is\r\nFLOTILLA_ZONE=\"rome\"\r\n", bad + ".env": "FLOTILLA_ZONE=rome # where it is\n",
	} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, row := range []struct {
		args []string
		code int
		want string
	}{
		{[]string{good}, 0, "valid"},
		{[]string{"--config", good, "--name", "a b"}, commands.ExitUsage, "--name"},
		{[]string{bad}, commands.ExitUsage, "did you mean zone?"},
		{[]string{bad + ".none"}, commands.ExitUsage, "no such file"},
		{[]string{good + ".env"}, 0, "zone  rome"},
		{[]string{bad + ".env"}, commands.ExitUsage, "line 1: the comment would be part of the value"},
		{[]string{good, bad}, commands.ExitUsage, "one file"},
	} {
		out, err := output(t, bin, append([]string{"config", "validate"}, row.args...)...)
		if exitCode(err) != row.code || !strings.Contains(out, row.want) {
			t.Errorf("%q: exit code %d, %s", row.args, exitCode(err), out)
		}
	}
}
