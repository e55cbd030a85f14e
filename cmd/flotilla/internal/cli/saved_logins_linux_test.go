package cli

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestOnlyTheOwnerCanReadSavedLogins(t *testing.T) {
	root := installService(t, map[string]string{})
	t.Setenv("XDG_CONFIG_HOME", filepath.Join(root, "config"))
	defer syscall.Umask(syscall.Umask(0))

	if err := onlyLogin("https://a.test", savedLogin{Account: "ann", Password: "old"}).write(); err != nil {
		t.Fatal(err)
	}

	for name, want := range map[string]fs.FileMode{"config": 0o700, "config/flotilla": 0o700, "config/flotilla/logins.json": 0o600} {
		info, err := os.Stat(name)
		if err != nil {
			t.Fatal(err)
		}
		if got := info.Mode().Perm(); got != want {
			t.Errorf("after the first login without a umask, %s has the mode %v, want %v", name, got, want)
		}
	}
}

// A write in place could be torn, and would show the new password to anyone who could open the old file.
func TestSavedLoginsAreReplacedByANewFile(t *testing.T) {
	installService(t, map[string]string{})
	file := writeLoginsText(t, "{}")
	if err := cmp.Or(os.Chmod(file, 0o644), os.Link(file, "old.json")); err != nil {
		t.Fatal(err)
	}

	if err := onlyLogin("https://a.test", savedLogin{Account: "ann", Password: "new"}).write(); err != nil {
		t.Fatal(err)
	}

	old, readErr := os.ReadFile("old.json")
	info, statErr := os.Stat(file)
	entries, listErr := os.ReadDir(filepath.Dir(file))
	if err := cmp.Or(readErr, statErr, listErr); err != nil {
		t.Fatal(err)
	}
	if string(old) != "{}" || info.Mode().Perm() != 0o600 || len(entries) != 1 {
		t.Errorf("saving over a public file leaves %q in it, the mode %v and the files %v; want {}, mode 0600 and one file", old, info.Mode(), entries)
	}
}

func TestWorkingDirectoryDoesNotStandInForTheHome(t *testing.T) {
	const planted = `{"server":"https://a.test"}`
	installService(t, map[string]string{"flotilla/logins.json": planted})
	t.Setenv("HOME", "")
	t.Setenv("XDG_CONFIG_HOME", "")

	if all, err := readLogins(); err != nil || all.Server != "" {
		t.Errorf("reading the logins without a home directory returns %+v and %v, want none and no error", all, err)
	}
	err := savedLogins{}.write()
	if after, _ := os.ReadFile("flotilla/logins.json"); err == nil || string(after) != planted {
		t.Errorf("saving the logins without a home directory returns %v and leaves %s, want an error and no change", err, after)
	}
}

func TestSavingLoginsNamesTheDirectoryThatCannotBeMade(t *testing.T) {
	root := installService(t, map[string]string{"flotilla": "a file"})

	err := savedLogins{}.write()

	want := filepath.Join(root, "flotilla")
	if failed, ok := errors.AsType[*fs.PathError](err); !ok || failed.Path != want {
		t.Errorf("saving the logins below a file returns %v, want an error about %s", err, want)
	}
}

func TestProbedSecretFileIsNotLeftOpen(t *testing.T) {
	installService(t, map[string]string{})
	const secret = "srv/mesh.secret"

	if !isReadable(secret) {
		t.Fatalf("isReadable(%s) is false, want true", secret)
	}

	descriptors, _ := filepath.Glob("/proc/self/fd/*") // the pattern is valid
	for _, descriptor := range descriptors {
		if isSameFile(descriptor, secret) {
			t.Errorf("after isReadable, %s is open as %s, want it closed", secret, descriptor)
		}
	}
}
