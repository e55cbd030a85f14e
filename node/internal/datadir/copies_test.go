package datadir

import (
	"cmp"
	"encoding/base64"
	"log/slog"
	"os"
	"strings"
	"testing"
)

// Damage is undone, but not what an operator or an earlier release has written.
func TestSecretAndItsCopy(t *testing.T) {
	encode := func(s string) string { return base64.StdEncoding.EncodeToString([]byte(strings.Repeat(s, 32))) + "\n" }
	both := encode("a") + encode("b")
	for name, row := range map[string]struct{ content, restored string }{
		"a flipped bit":              {string(both[0]^1) + both[1:], both},
		"zeros":                      {strings.Repeat("\x00", len(both)), both},
		"truncated":                  {both[:20], both},
		"empty":                      {"", both},
		"the second line is removed": {encode("a"), ""},
		"the lines are swapped":      {encode("b") + encode("a"), ""},
		"a mistake":                  {"too short\n", ""},
	} {
		f := &Dir{Root: t.TempDir()}
		for _, content := range []string{both, row.content} {
			if err := os.WriteFile(f.Path(SecretFile), []byte(content), 0o600); err != nil {
				t.Fatal(err)
			}
			f.SyncCopies(slog.New(slog.DiscardHandler))
		}
		want := cmp.Or(row.restored, row.content)
		got, _ := os.ReadFile(f.Path(SecretFile))
		saved, _ := os.ReadFile(f.Path(SecretFile + ".copy"))
		if string(got) != want || len(saved) != len(want)+4 || (len(f.RestoredWarnings()) > 0) != (row.restored != "") {
			t.Errorf("%s: file %q, copy %q, warnings %q", name, got, saved, f.RestoredWarnings())
		}
		f.IsSecretElsewhere = true
		f.SyncCopies(slog.New(slog.DiscardHandler))
		if _, err := os.Stat(f.Path(SecretFile + ".copy")); err == nil {
			t.Errorf("%s: the copy stays after the secret has moved", name)
		}
	}
}

// Deleting the identity together with the metadata makes a new node, although the copies remain.
func TestResetIgnoresCopies(t *testing.T) {
	dir := t.TempDir()
	ids := map[string]bool{}
	for range 2 {
		f, err := Open(dir)
		if err != nil {
			t.Fatal(err)
		}
		ids[f.CurrentState().ID] = true
		f.Close()
		if err := os.Remove(f.Path("node.json")); err != nil {
			t.Fatal(err)
		}
	}
	if len(ids) != 2 {
		t.Error("the old identity came back")
	}
}
