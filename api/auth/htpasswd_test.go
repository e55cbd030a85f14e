package auth_test

import (
	"encoding/binary"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"golang.org/x/crypto/bcrypt"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// line is an account's line of a htpasswd file.
func line(t testing.TB, name, password string, cost int) string {
	t.Helper()
	b, err := bcrypt.GenerateFromPassword([]byte(password), cost)
	if err != nil {
		t.Fatal(err)
	}
	return name + ":" + strings.Replace(string(b), "$2a$", "$2y$", 1) + "\n"
}

// file is the htpasswd file of a node, and what the node logs.
type file struct {
	*node
	path string
	log  strings.Builder
}

// withFile is a node with a htpasswd file; every account may pull in shared.
func withFile(t testing.TB, text string) *file {
	t.Helper()
	f := &file{path: filepath.Join(t.TempDir(), "htpasswd")}
	f.write(t, text)
	f.node = newNode(t, newAgreed(), morning(), func(cfg *auth.Config) {
		cfg.Htpasswd, cfg.Log = f.path, slog.New(slog.NewTextHandler(&f.log, nil))
	})
	f.apply(t, `rules: [{who: ["*"], repositories: ["shared/*"], allow: [pull]}]`)
	return f
}

// write replaces the file, and has the node look at it.
func (f *file) write(t testing.TB, text string) {
	t.Helper()
	if err := os.WriteFile(f.path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if f.node != nil {
		f.clock.pass(time.Second)
	}
}

func (f *file) pull(name, password string) error {
	return f.may(basic(name, password), "shared/x", auth.Pull)
}

func TestHtpasswd(t *testing.T) {
	sam, tim := line(t, "sam", "sam's password", 5), line(t, "tim", "tim's password", 4)
	f := withFile(t, "# people\r\n\r\n"+sam)
	if !f.HasAccounts() {
		t.Error("open although there is a file of accounts")
	}
	wantErr(t, "sam", f.pull("sam", "sam's password"), nil)
	wantErr(t, "tim, who is not there yet", f.pull("tim", "tim's password"), oci.ErrUnauthorized)
	token := f.token(t, "sam", "sam's password", "repository:shared/x:pull")
	other := newNode(t, f.agreed, f.clock, func(cfg *auth.Config) { cfg.Htpasswd = f.path })
	wantErr(t, "sam's token at a node with the same file", other.may(bearer(token), "shared/x", auth.Pull), nil)
	without := newNode(t, f.agreed, f.clock, nil)
	if _, _, err := without.AddUser(ctxOf(t), "test", "root", rootPassword, true); err != nil {
		t.Fatal(err)
	}
	wantErr(t, "sam's token at a node without", without.may(bearer(token), "shared/x", auth.Pull), oci.ErrUnauthorized)

	f.write(t, sam+tim)
	wantErr(t, "tim", f.pull("tim", "tim's password"), nil)
	f.write(t, tim)
	wantErr(t, "sam, who is gone", f.pull("sam", "sam's password"), oci.ErrUnauthorized)
	wantErr(t, "sam's token", f.may(bearer(token), "shared/x", auth.Pull), oci.ErrUnauthorized)
	if _, _, err := f.AddUser(ctxOf(t), "test", "tim", "the mesh's tim", false); err != nil {
		t.Fatal(err)
	}
	wantErr(t, "the file's tim beside the mesh's", f.pull("tim", "tim's password"), oci.ErrUnauthorized)
	wantErr(t, "the mesh's tim", f.pull("tim", "the mesh's tim"), nil)
	f.write(t, "")
	if !f.HasAccounts() {
		t.Error("open although there is a file, if an empty one")
	}
}

// TestHtpasswdThatCannotBeRead: what the file said last counts, and a node does
// not start without it.
func TestHtpasswdThatCannotBeRead(t *testing.T) {
	sam := line(t, "sam", "sam's password", 4)
	f := withFile(t, sam)
	for name, lose := range map[string]func() error{
		"no file":   func() error { return os.Remove(f.path) },
		"too large": func() error { return os.WriteFile(f.path, []byte(strings.Repeat("#\n", 1<<19)+"#"), 0o600) },
	} {
		if err := lose(); err != nil {
			t.Fatal(err)
		}
		f.clock.pass(time.Second)
		wantErr(t, name+": sam", f.pull("sam", "sam's password"), nil)
		if notes := strings.Join(f.Notes(), "\n"); !strings.Contains(notes, "previous accounts stay valid") {
			t.Errorf("%s: notes %q", name, notes)
		}
		if _, err := auth.New(auth.Config{Settings: f.replica, Mesh: func() string { return meshID }, Log: discard(), Htpasswd: f.path}); err == nil {
			t.Errorf("%s: a node starts with it", name)
		}
		f.write(t, sam)
		wantErr(t, "sam again", f.pull("sam", "sam's password"), nil)
		if notes := f.Notes(); len(notes) > 0 {
			t.Errorf("%s, mended: notes %q", name, notes)
		}
	}
}

// TestHtpasswdLinesThatDoNotCount: a bad line is told of, and changes nothing for
// the others: who is in the file is in, who was taken out is out.
func TestHtpasswdLinesThatDoNotCount(t *testing.T) {
	sam, tim := line(t, "sam", "sam's password", 4), line(t, "tim", "tim's password", 4)
	hash := strings.Repeat("a", 53)
	for name, bad := range map[string]string{
		"MD5": "eve:$apr1$x$y", "crypt": "eve:rqXexS6ZhobKA", "SHA-1": "eve:{SHA}x1", "plain": "eve:secret",
		"argon2": "eve:$argon2id$v=19$x", "bcrypt with a fault": "eve:$2x$05$" + hash,
		"a dear hash": "eve:$2y$31$" + hash, "a cheap one": "eve:$2y$03$" + hash,
		"cut": "eve:$2y$05$" + hash[1:], "more fields": "eve:$2y$05$" + hash + ":x", "no hash": "eve",
		"another script": "ев:$2y$05$" + hash, "Latin-1": "m\xfcller:$2y$05$" + hash, "everybody": "*:$2y$05$" + hash,
		"nobody": "anonymous:$2y$05$" + hash, "a blank in it": "eve smith:$2y$05$" + hash, "zeros": "\x00\x00\x00:x9",
	} {
		t.Run(name, func(t *testing.T) {
			f := withFile(t, sam+tim)
			wantErr(t, "tim", f.pull("tim", "tim's password"), nil)
			f.write(t, sam+"\n"+bad)
			wantErr(t, "sam", f.pull("sam", "sam's password"), nil)
			wantErr(t, "tim, who was taken out", f.pull("tim", "tim's password"), oci.ErrUnauthorized)
			started := withFile(t, bad+"\n"+sam)
			wantErr(t, "sam at a node that starts with it", started.pull("sam", "sam's password"), nil)

			_, secret, _ := strings.Cut(bad, ":")
			for where, text := range map[string]string{"notes": strings.Join(f.Notes(), "\n"), "log": f.log.String()} {
				if !strings.Contains(text, "line 3: ") {
					t.Errorf("%s: %q", where, text)
				}
				if secret != "" && strings.Contains(text, secret) {
					t.Errorf("%s: the hash is told: %q", where, text)
				}
			}
		})
	}
}

// TestHtpasswdNameTwice: the same line twice is one, and of two hashes nobody
// knows which was to go.
func TestHtpasswdNameTwice(t *testing.T) {
	sam, old, tim := line(t, "sam", "sam's password", 4), line(t, "sam", "sam's old password", 4), line(t, "tim", "tim's password", 4)
	f := withFile(t, sam+sam+tim)
	wantErr(t, "sam", f.pull("sam", "sam's password"), nil)
	if notes := f.Notes(); len(notes) > 0 {
		t.Errorf("notes %q", notes)
	}
	for _, text := range []string{old + tim + sam, old + tim + sam + old} {
		f.write(t, text)
		wantErr(t, "sam's old password", f.pull("sam", "sam's old password"), oci.ErrUnauthorized)
		wantErr(t, "sam's new password", f.pull("sam", "sam's password"), oci.ErrUnauthorized)
		wantErr(t, "tim", f.pull("tim", "tim's password"), nil)
		if notes := strings.Join(f.Notes(), "\n"); !strings.Contains(notes, "line 3: line 1 has the same name") {
			t.Errorf("notes %q", notes)
		}
	}
}

// TestHtpasswdAsPeopleSaveIt has one result whatever the editor did to the file.
func TestHtpasswdAsPeopleSaveIt(t *testing.T) {
	text := "# people\n" + line(t, "sam", "sam's password", 4) + line(t, "tim", "tim's password", 4)
	utf16le, utf16be := []byte{0xFF, 0xFE}, []byte{0xFE, 0xFF}
	for _, unit := range utf16.Encode([]rune(text)) {
		utf16le = binary.LittleEndian.AppendUint16(utf16le, unit)
		utf16be = binary.BigEndian.AppendUint16(utf16be, unit)
	}
	for name, saved := range map[string]string{
		"as it is":                text,
		"byte-order mark":         "\uFEFF" + text,
		"UTF-16, little-endian":   string(utf16le),
		"UTF-16, big-endian":      string(utf16be),
		"Windows":                 strings.ReplaceAll(text, "\n", "\r\n"),
		"old Mac":                 strings.ReplaceAll(text, "\n", "\r"),
		"no last line end":        strings.TrimSpace(text),
		"blanks behind":           strings.ReplaceAll(text, "\n", " \t\n"),
		"blanks before":           "  " + strings.ReplaceAll(text, "\n", "\n  "),
		"lines of blanks":         strings.ReplaceAll(text, "\n", "\n   \n\t\n"),
		"blanks around the colon": strings.ReplaceAll(text, ":", " : "),
	} {
		t.Run(name, func(t *testing.T) {
			f := withFile(t, saved)
			wantErr(t, "sam", f.pull("sam", "sam's password"), nil)
			wantErr(t, "tim", f.pull("tim", "tim's password"), nil)
			if notes := f.Notes(); len(notes) > 0 {
				t.Errorf("notes %q", notes)
			}
		})
	}
}

// TestNamesFromElsewhere: a file may have them, rules and tokens bear them, and
// each is itself alone. Of these, the mesh's own accounts can have only the e-mail address.
func TestNamesFromElsewhere(t *testing.T) {
	names := []string{"Jenkins", "joe@example.org", "robot$team+ci"}
	var text strings.Builder
	for _, name := range names {
		text.WriteString(line(t, name, name+" has a password", 4))
	}
	f := withFile(t, text.String())
	f.apply(t, `rules: [{who: [Jenkins, joe@example.org, robot$team+ci], repositories: ["team/*"], allow: [pull]}]`)
	for _, name := range names {
		wantErr(t, name, f.may(basic(name, name+" has a password"), "team/x", auth.Pull), nil)
		wantErr(t, name+"'s token", f.may(bearer(f.token(t, name, name+" has a password", "repository:team/x:pull")), "team/x", auth.Pull), nil)
		wantErr(t, name+" in other letters", f.may(basic(strings.ToUpper(name), name+" has a password"), "team/x", auth.Pull), oci.ErrUnauthorized)
		if _, _, err := f.AddUser(ctxOf(t), "test", name, annPassword, false); errors.Is(err, oci.ErrUnsupported) == strings.Contains(name, "@") {
			t.Errorf("%s as an account of the mesh: %v", name, err)
		}
	}
}

func TestEmptyPasswordNeverLogsIn(t *testing.T) {
	f := withFile(t, line(t, "ann", "", 4))
	wantErr(t, "a line with an empty password", f.may(basic("ann", ""), "shared/app", auth.Pull), oci.ErrUnauthorized)
}
