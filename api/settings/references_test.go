package settings_test

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"testing/iotest"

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

func TestEachBadReferenceIsOneProblem(t *testing.T) {
	const malformed = "line 3: first[1].passwordFrom: must be {file: PATH} or {env: NAME}"
	const tags = "YAML tags such as !!str are not supported; put text that begins with ! in quotes"
	for entry, want := range map[string]string{
		"passwordFrom: [file, good]":                 malformed,
		"passwordFrom: {file: [good]}":               malformed,
		"passwordFrom: {&good file: *good}":          malformed,
		"passwordFrom: {file: null}":                 malformed,
		`passwordFrom: {file: " "}`:                  malformed,
		"{passwordFrom: {file: good}, [a]: b}":       "line 3: first[1]: must be a mapping with names as its keys",
		"!hunter2 {passwordFrom: {file: missing}}":   "line 3: first[1]: " + tags,
		"{passwordFrom: {file: good}, name: !x y}":   "line 3: first[1]: " + tags,
		"name: a\n    passwordFrom: {file: ~/good}":  "line 4: first[1].passwordFrom: ~ is not expanded: write the full path",
		"{passwordFrom: {file: good}, PASSWORD: a}":  "line 3: first[1].passwordFrom: give either password or passwordFrom, and only once",
		"{urlFrom: {file: good}, urlFrom: {env: A}}": "line 3: first[1].urlFrom: give either url or urlFrom, and only once",
	} {
		_, err := loadFiles(t, map[string]string{"mesh.yaml": "first:\n  - name: a\n  - " + entry, "good": "hunter2", "null": "hunter2"})
		if want = "mesh.yaml: invalid document: " + want; !strings.HasSuffix(fmt.Sprint(err), want) {
			t.Errorf("loading %q returns %v, want %s", entry, err, want)
		}
	}
}

func TestReferenceReadsTheFileThatItNames(t *testing.T) {
	elsewhere := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(elsewhere, []byte("elsewhere"), 0o600); err != nil {
		t.Fatal(err)
	}
	largest := strings.Repeat("x", 128<<10)
	for name, want := range map[string]string{"key": "beside", elsewhere: "elsewhere", "largest": largest, "larger": ""} {
		// The entry's name is also the name of a field, and the reference is in a nested mapping.
		text := fmt.Sprintf("outer: {hook: {name: password, passwordFrom: {file: %q}}}", name)
		document, err := loadFiles(t, map[string]string{"mesh.yaml": text, "key": "beside", "largest": largest, "larger": largest + "x"})
		if want == "" {
			if !strings.Contains(fmt.Sprint(err), "is larger than 128 KiB") {
				t.Errorf("a reference to %s returns %v, want a refusal for its size", name, err)
			}
			continue
		}
		if err != nil || !strings.Contains(string(document), `"`+want+`"`) {
			t.Errorf("a reference to %s gives %.100s, %v; want the password %.20q", name, document, err, want)
		}
	}
}

// Certificates are shown to whoever may read the settings, so a key in the same file must stay out of them.
func TestReferenceTakesOnlyItsPartOfAPEMFile(t *testing.T) {
	private := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	certDER, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{}, &x509.Certificate{}, private.Public(), private)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	cert := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER}))
	key := string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}))

	for field, want := range map[string]string{"ca": cert, "clientCert": cert, "rootCertBundle": cert, "clientKey": key} {
		document, err := loadFiles(t, map[string]string{"mesh.yaml": "a: {" + field + "From: {file: both}}", "both": key + cert})
		want = fmt.Sprintf(`{"a": {%s : %q}}`+"\n", field, strings.TrimSpace(want))
		if string(document) != want || err != nil {
			t.Errorf("%sFrom gives %s, %v; want %s", field, document, err, want)
		}
	}
}

func TestLoadKeepsTheValuesBesideAReference(t *testing.T) {
	const plain = `# revision "7"
text: a, b
names: [null x, "null", "a, b", one

  two]
labels: {a: b, c: "d"}
count:
hook:
  name: |
    null
  password: hunter2
`
	var want allTypes
	if _, err := decodeInto(&want, plain); err != nil {
		t.Fatal(err)
	}
	if document, err := loadFiles(t, map[string]string{"mesh.yaml": plain}); string(document) != plain || err != nil {
		t.Errorf("a document without references loads as %s, %v; want it unchanged", document, err)
	}

	referring := strings.Replace(plain, "password: hunter2", "passwordFrom: {file: key}", 1)
	utf16 := "\xff\xfe" + strings.Join(strings.Split(referring, ""), "\x00") + "\x00"
	for encoding, text := range map[string]string{"UTF-8": referring, "UTF-16": utf16} {
		document, err := loadFiles(t, map[string]string{"mesh.yaml": text, "key": "hunter2"})
		if err != nil || !strings.HasPrefix(string(document), "# revision \"7\"\n") {
			t.Fatalf("%s: Load returns %q, %v; want a document that begins with the revision", encoding, document, err)
		}
		var got allTypes
		if _, err := decodeInto(&got, string(document)); !reflect.DeepEqual(got, want) || err != nil {
			t.Errorf("%s: the loaded document decodes as %+v, %v; want %+v", encoding, got, err, want)
		}
	}
}

func TestLoadKeepsABlankEntryOfAList(t *testing.T) {
	document, err := loadFiles(t, map[string]string{"mesh.yaml": "names: [a, null]\nhook: {passwordFrom: {file: key}}", "key": "hunter2"})
	if err != nil {
		t.Fatal(err)
	}
	const want = "names[1]: must be a string"
	if _, err := decodeInto(new(allTypes), string(document)); !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("decoding a loaded list with a blank entry returns %v, want %s", err, want)
	}
}

// A document without its last entries would delete them.
func TestLoadReturnsNoPartOfADocument(t *testing.T) {
	failing := io.MultiReader(strings.NewReader("first: []\n"), iotest.ErrReader(errInjected))
	if document, err := settings.Load(failing, ""); document != nil || err == nil {
		t.Errorf("Load after a failed read returns %q, %v; want only the failure", document, err)
	}

	// In UTF-8, the part of this UTF-16 text that Load reads would be within the limit.
	start := strings.NewReader("\xff\xfe{\x00}\x00" + strings.Repeat("\r\x00\n\x00", 8) + "#\x00")
	oversized := io.MultiReader(start, bytes.NewReader(bytes.Repeat([]byte("x\x00"), settings.MaxSourceSize)))
	if document, err := settings.Load(oversized, ""); !strings.Contains(fmt.Sprint(err), "larger than 16 MiB") {
		t.Errorf("Load of an oversized document returns %d bytes and %v, want a refusal for its size", len(document), err)
	}
}

func TestLoadFileReportsAMissingFile(t *testing.T) {
	if document, err := loadFiles(t, nil); document != nil || !errors.Is(err, os.ErrNotExist) {
		t.Errorf("LoadFile of a missing file returns %q, %v; want only %v", document, err, os.ErrNotExist)
	}
}
