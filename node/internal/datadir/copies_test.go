package datadir

import (
	"cmp"
	"encoding/base64"
	"errors"
	"log/slog"
	"os"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/durable"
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

func TestWhichFilesKeepTheirCopy(t *testing.T) {
	const content = `{"ids": []}`
	replaceByLink := func(f *Dir) error {
		return errors.Join(os.Rename(f.Path(failoverFile), f.Path("elsewhere")), os.Symlink("elsewhere", f.Path(failoverFile)))
	}
	for name, row := range map[string]struct {
		events []event
		want   string // the content of the copy, or "" if it is gone
	}{
		"only the secret is elsewhere": {events: []event{func(f *Dir) error { f.IsSecretElsewhere = true; return nil }}, want: content},
		"the file is a link now":       {events: []event{replaceByLink}},
		"the node was reset":           {events: []event{removeFile(failoverFile), loseMetadata}},
		"both are damaged":             {events: []event{writeFile(failoverFile, "{"), writeFile(failoverFile+".copy", "damaged")}, want: "damaged"},
		"it is damaged, without one":   {events: []event{writeFile(failoverFile, "{"), removeFile(failoverFile + ".copy")}},
	} {
		f := newMemberDir(t)
		requireSuccess(t, durable.WriteWithCopy(f.Path(failoverFile), []byte(content)))
		for _, apply := range row.events {
			requireSuccess(t, apply(f))
		}

		f.SyncCopies(discard)
		saved, _ := os.ReadFile(f.Path(failoverFile + ".copy"))
		if !strings.Contains(string(saved), row.want) || (len(saved) > 0) != (row.want != "") {
			t.Errorf("%s: the copy has %q, want %q", name, saved, row.want)
		}
	}
}

// An empty file is valid for this marker, so a missing one must not be taken for empty.
func TestStartCreatesNoMarker(t *testing.T) {
	f := newMemberDir(t)
	f.SyncCopies(discard)
	if _, err := os.Stat(f.Path(limitedFile)); err == nil {
		t.Errorf("the start has created %s, want no such file", limitedFile)
	}
}

func TestSecretIsNotRestorableAfterAReset(t *testing.T) {
	f := newMemberDir(t)
	secret := base64.StdEncoding.EncodeToString(make([]byte, 32)) + "\n"
	requireSuccess(t, errors.Join(durable.WriteWithCopy(f.Path(SecretFile), []byte(secret)), removeFile(SecretFile)(f)))
	if !CanRestoreSecret(f.Root, f.Path(SecretFile)) {
		t.Error("a member cannot restore its secret, want that it can")
	}

	requireSuccess(t, loseMetadata(f))
	if CanRestoreSecret(f.Root, f.Path(SecretFile)) {
		t.Error("a node that was reset can restore its secret, want that it cannot")
	}
}
