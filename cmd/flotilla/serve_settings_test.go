package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/spf13/pflag"

	"github.com/flotilla-registry/flotilla/node"
)

// settled reads a configuration file beside flags and the test's environment.
func settled(t *testing.T, file []byte, args ...string) (node.Config, []unknownSetting, error) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "flotilla.yaml")
	if err := os.WriteFile(path, file, 0o600); err != nil {
		t.Fatal(err)
	}
	var cfg node.Config
	flags := pflag.NewFlagSet("serve", pflag.ContinueOnError)
	addServeFlags(flags, &cfg)
	if err := flags.Parse(append([]string{"--config", path}, args...)); err != nil {
		t.Fatal(err)
	}
	strange, err := loadSettings(flags)
	return cfg, strange, err
}

// TestPrecedence: command line, environment, file, default.
func TestPrecedence(t *testing.T) {
	t.Setenv("FLOTILLA_ZONE", "variable")
	t.Setenv("FLOTILLA_NAME", "variable")
	t.Setenv("FLOTILLA_WEIGHT", "")
	cfg, strange, err := settled(t, []byte("name: file\nzone: file\npublic-url: http://file\nweight: 7\njoin: [a:5002, b:5002]\nexpect: a,b\nvoter: false\nstop-delay: 7s\nreplicas:\n"), "--name", "flag")
	if err != nil || len(strange) > 0 {
		t.Fatalf("%v, %v", err, strange)
	}
	if cfg.Name != "flag" || cfg.Zone != "variable" || cfg.PublicURL != "http://file" || cfg.Replicas != 3 {
		t.Errorf("name %s, zone %s, public-url %s, replicas %d", cfg.Name, cfg.Zone, cfg.PublicURL, cfg.Replicas)
	}
	if cfg.Weight != 7 || !cfg.NoVote || cfg.StopDelay != 7*time.Second || !slices.Equal(cfg.Join, []string{"a:5002", "b:5002"}) || len(cfg.Expect) != 2 {
		t.Errorf("weight %d, no vote %t, stop-delay %s, join %q, expect %q", cfg.Weight, cfg.NoVote, cfg.StopDelay, cfg.Join, cfg.Expect)
	}
}

func TestSettingsAsPeopleSaveThem(t *testing.T) {
	const text = "# a comment\r\nzone: paris\r\n"
	wide := []byte{0xff, 0xfe}
	for _, unit := range utf16.Encode([]rune(text)) {
		wide = append(wide, byte(unit), byte(unit>>8))
	}
	for name, file := range map[string][]byte{"CRLF": []byte(text), "a mark": []byte("\uFEFF" + text), "UTF-16": wide} {
		if cfg, _, err := settled(t, file); err != nil || cfg.Zone != "paris" {
			t.Errorf("%s: zone %q, %v", name, cfg.Zone, err)
		}
	}
	for _, empty := range []string{"", "# nothing\n", "---\n"} {
		if cfg, _, err := settled(t, []byte(empty)); err != nil || cfg.Zone != "default" {
			t.Errorf("%q: zone %q, %v", empty, cfg.Zone, err)
		}
	}
}

func TestValuesAsPeopleWriteThem(t *testing.T) {
	cfg, _, err := settled(t, []byte("voter: no\naudit-pulls: On\nout-after: 1d\nweight: 2e+06\nreplicas: 010\n"))
	if err != nil || !cfg.NoVote || !cfg.AuditPulls || cfg.OutAfter != 24*time.Hour || cfg.Weight != 2000000 || cfg.Replicas != 8 {
		t.Errorf("%v: %+v", err, cfg)
	}
}

func TestWrongSettings(t *testing.T) {
	for file, want := range map[string]string{
		"zone: paris\nreplicas: many\n":     "line 2: replicas: \"many\" is not a whole number",
		"weight: 1.5e0\n":                   "is not a whole number",
		"zone: a\nzone: b\n":                "line 2: zone: appears twice",
		"zone: [a, b]\n":                    "line 1: zone: must be a single value",
		"join: {a: b}\n":                    "line 1: join: must be a single value",
		"- zone\n":                          "line 1: expected lines such as",
		"zone: a\n---\nzone: b\n":           "a second YAML document",
		"zone: a\n# f\xfcr Paris\n":         "line 2 is not UTF-8",
		"zone: a\nn\x00a\x00m\x00e\x00":     "line 2 has a control character",
		"```yaml\nzone: a\n```\n":           "line 1: remove the fence",
		"// Paris\n{\n\"zone\": \"a\"\n}\n": "line 1: comments begin with #",
		"config: other.yaml\n":              "cannot include another",
		"zone: \"a\n":                       "line",
		"zone: &a b\nname: *a\n":            "line 2: name: must be a single value",
		strings.Repeat("#", 2<<20):          "larger than",
	} {
		if _, _, err := settled(t, []byte(file)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.40q: %v, want %q", file, err, want)
		}
	}
}

func TestUnknownSettings(t *testing.T) {
	t.Setenv("FLOTILLA_CASHE_SIZE", "3GiB")
	t.Setenv("FLOTILLA_XYZ", "1")
	t.Setenv("FLOTILLA_SERVICE_HOST", "10.0.0.1") // by Kubernetes, for a service that is called flotilla
	t.Setenv("FLOTILLA_PORT", "tcp://10.0.0.1:5000")
	t.Setenv("FLOTILLA_PEERS_PORT_5002_TCP_ADDR", "10.0.0.1")
	t.Setenv("FLOTILLA_SERVER", "http://127.0.0.1:5000") // for other commands
	_, strange, err := settled(t, []byte("zone: a\nreplica: 2\nsomething-else: 3\n"))
	if err != nil {
		t.Fatal(err)
	}
	var told []string
	for _, u := range strange {
		told = append(told, u.name+" "+u.suggestion)
	}
	if want := []string{"FLOTILLA_CASHE_SIZE FLOTILLA_CACHE_SIZE", "FLOTILLA_XYZ ", "replica replicas", "something-else "}; !slices.Equal(told, want) {
		t.Errorf("unknown: %q, want %q", told, want)
	}
}

func TestUnknownCommands(t *testing.T) {
	bin := build(t)
	for _, row := range []struct{ args, want string }{
		{"statu", `unknown command "statu"; did you mean "flotilla status"?`},
		{"user rotat", `unknown command "rotat"; did you mean "flotilla user rotate"?`},
		{"pin ad", `unknown command "ad"; did you mean "flotilla pin add"?`},
		{"config check", `unknown command "check"; flotilla config --help lists the commands`},
		{"completion bahs", `unknown command "bahs"; did you mean "flotilla completion bash"?`},
		{"ls", `unknown command "ls"; did you mean "flotilla images"?`},
		{"delete app:v1", `unknown command "delete"; did you mean "flotilla rm"?`},
		{"passwd", `unknown command "passwd"; did you mean "flotilla user passwd"?`},
		{"user password", `unknown command "password"; did you mean "flotilla user passwd"?`},
		{"robot passwd ci", `unknown command "passwd"; did you mean "flotilla robot rotate"?`},
		{"robot revoke ci", `unknown command "revoke"; did you mean "flotilla robot revoke-old"?`},
		{"push app:v1", `unknown command "push"; images are pushed`},
		{"sail", `unknown command "sail"; flotilla --help lists the commands`},
	} {
		out, err := output(t, bin, strings.Fields(row.args)...)
		if exitCode(err) != exitUsage || !strings.Contains(out, row.want) {
			t.Errorf("%s: exit code %d, %s", row.args, exitCode(err), out)
		}
	}
}

func TestConfigValidate(t *testing.T) {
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
		{[]string{"--config", good, "--name", "a b"}, exitUsage, "--name"},
		{[]string{bad}, exitUsage, "did you mean zone?"},
		{[]string{bad + ".none"}, exitUsage, "no such file"},
		{[]string{good + ".env"}, 0, "zone  rome"},
		{[]string{bad + ".env"}, exitUsage, "line 1: the comment would be part of the value"},
		{[]string{good, bad}, exitUsage, "one file"},
	} {
		out, err := output(t, bin, append([]string{"config", "validate"}, row.args...)...)
		if exitCode(err) != row.code || !strings.Contains(out, row.want) {
			t.Errorf("%q: exit code %d, %s", row.args, exitCode(err), out)
		}
	}
}

// output runs the program to its end, and returns all that it says.
func output(t *testing.T, bin string, args ...string) (string, error) {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), bin, args...).CombinedOutput()
	return string(out), err
}
