package settings_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/settings"
)

// loadFiles saves files in a new directory, and loads the one named mesh.yaml.
func loadFiles(t *testing.T, files map[string]string) ([]byte, error) {
	t.Helper()
	dir := t.TempDir()
	for name, content := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return settings.LoadFile(filepath.Join(dir, "mesh.yaml"))
}

func decodeHooks(document []byte) (hooks []hook, err error) {
	src, err := settings.Parse(document)
	if err == nil {
		err = src.Decode(map[string]any{"first": &hooks})
	}
	return hooks, err
}

func TestReferencesAreResolved(t *testing.T) {
	t.Setenv("HOOK_PASSWORD", "from the environment\n")
	const text = `# revision "7"
---
first:
  - name: a, b # a comma needs quotes in flow style
    passwordFrom:
      file: password
    timeout:
  - {name: 1.10, password-from: {env: HOOK_PASSWORD}, timeout: 2d}
`
	for content, want := range map[string]string{
		"hunter2":                        "hunter2",
		"\uFEFFhunter2 \r\n":             "hunter2",
		"\xff\xfeh\x00i\x00\r\x00\n\x00": "hi",
		"{\n  \"key\": \"\\n\"\n}\n":     "{\n  \"key\": \"\\n\"\n}",
		"*a: #b,\u00a0ü'😀":               "*a: #b,\u00a0ü'😀",
		"null":                           "null",
	} {
		document, err := loadFiles(t, map[string]string{"mesh.yaml": text, "password": content})
		if err != nil || !strings.HasPrefix(string(document), "# revision \"7\"\n") {
			t.Fatalf("%q: %s, %v", content, document, err)
		}
		hooks, err := decodeHooks(document)
		if err != nil || len(hooks) != 2 || hooks[0] != (hook{Name: "a, b", Password: want}) || hooks[1] != (hook{"1.10", 48 * 3600e9, "from the environment"}) {
			t.Errorf("%q: %+v, %v", content, hooks, err)
		}
	}
}

func TestErrorsAfterReferencesKeepTheirLines(t *testing.T) {
	document, err := loadFiles(t, map[string]string{"key": "one\ntwo\nthree", "mesh.yaml": `first:
  - passwordFrom:
      file: key

    timeuot: 1s
  - name: |
      a
      b
    timeout: soon
  - {password: abc,hunter2: x}
`})
	if err != nil {
		t.Fatal(err)
	}
	_, err = decodeHooks(document)
	for _, want := range []string{`line 5: first[0]."timeuot"`, "line 9: first[1].timeout", "line 10: first[2].(hidden)"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v lacks %s", err, want)
		}
	}
}

func TestBadReferences(t *testing.T) {
	for entry, want := range map[string]string{
		"passwordFrom: hunter2":                           "must be {file: PATH} or {env: NAME}",
		"passwordFrom: {hunter2: x}":                      "must be {file: PATH} or {env: NAME}",
		"passwordFrom: {file: good, env: HOME}":           "must be {file: PATH} or {env: NAME}",
		"passwordFrom: {file: missing}":                   "missing: no such file",
		"passwordFrom: {file: .}":                         "is a directory",
		"passwordFrom: {file: ~/good}":                    "not expanded",
		"passwordFrom: {file: empty}":                     "empty is empty",
		"passwordFrom: {file: latin1}":                    "is not UTF-8",
		"passwordFrom: {file: large}":                     "is larger than",
		"passwordFrom: {env: FLOTILLA_UNSET}":             `"FLOTILLA_UNSET" is not set`,
		"clientKeyFrom: {file: good}":                     "holds no private key",
		"{passwordFrom: {file: good}, password: hunter2}": "either password or passwordFrom",
		"{passwordFrom: {file: good}, name: !hunter2 x}":  "tags",
	} {
		_, err := loadFiles(t, map[string]string{
			"mesh.yaml": "first:\n  - " + entry, "good": "hunter2", "empty": "\n", "latin1": "hunter2\xe4", "large": strings.Repeat("x", 1<<18),
		})
		if err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "mesh.yaml: invalid document: line 2: first[0]") || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: %v", entry, err)
		}
	}
}

func TestApplyDoesNotResolveReferences(t *testing.T) {
	t.Setenv("HOOK_PASSWORD", "hunter2")
	d, store := newDocument()
	_, _, err := d.Apply(t.Context(), []byte("first: [{name: a, passwordFrom: {env: HOOK_PASSWORD}}]"), settings.ApplyOptions{})
	if err == nil || !strings.Contains(err.Error(), "line 1: first[0].passwordFrom: a node does not resolve") || store.commits != 0 {
		t.Errorf("%v after %d commits", err, store.commits)
	}
}
