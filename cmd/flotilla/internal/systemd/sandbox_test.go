package systemd

import (
	"os"
	"path/filepath"
	"testing"
)

func TestEachDirectiveThatHidesAPath(t *testing.T) {
	for _, row := range []struct {
		unit       Unit
		path, want string
	}{
		{Unit{}, "/home/a", ""},
		{Unit{}, "/tmp/a", ""},
		{Unit{"ProtectHome": {"yes"}}, "/home/a", "ProtectHome"},
		{Unit{"ProtectHome": {"tmpfs"}}, "/run/user/1/a", "ProtectHome"},
		{Unit{"ProtectHome": {"yes", "read-only"}}, "/home/a", ""},
		{Unit{"ProtectHome": {"yes"}}, "/homes/a", ""},
		{Unit{"ProtectHome": {"yes"}}, "/tmp/a", ""},
		{Unit{"ProtectHome": {"yes"}, "BindReadOnlyPaths": {"/home/a"}}, "/home/a/key", ""},
		{Unit{"ProtectHome": {"yes"}, "BindPaths": {"/home/a:/srv/a"}}, "/home/a/key", "ProtectHome"},
		{Unit{"PrivateTmp": {"true"}}, "/var/tmp/a", "PrivateTmp"},
		{Unit{"PrivateTmp": {"true"}}, "/home/a", ""},
	} {
		if isBehindLink(row.path) {
			continue
		}
		if got, isHidden := row.unit.IsHidden(row.path); got != row.want || isHidden != (row.want != "") {
			t.Errorf("with %v, %s is hidden by %q (%t), want %q", row.unit, row.path, got, isHidden, row.want)
		}
	}
}

// isBehindLink reports whether this machine keeps the path elsewhere, as macOS does with /var.
func isBehindLink(path string) bool { return resolveLinks(path) != path }

func TestSandboxFollowsLinks(t *testing.T) {
	dir := t.TempDir()
	target := filepath.Join(dir, "target")
	link := filepath.Join(dir, "link")
	toRoot := filepath.Join(dir, "root")
	for _, err := range []error{os.Mkdir(target, 0o700), os.Symlink(target, link), os.Symlink("/", toRoot)} {
		if err != nil {
			t.Fatal(err)
		}
	}

	if _, isHidden := (Unit{"ProtectHome": {"yes"}}).IsHidden(toRoot + "/home/a"); !isHidden && !isBehindLink("/home") {
		t.Error("a link to /home is not hidden by ProtectHome")
	}
	for _, row := range []struct {
		protection, writable, path string
		want                       bool
	}{
		{"strict", target, link + "/a", false},
		{"strict", toRoot + "/srv", "/srv/a", false},
		{"strict", target, "/srv/a", true},
		{"full", target, "/srv/a", false},
	} {
		unit := Unit{"ProtectSystem": {row.protection}, "ReadWritePaths": {row.writable}}
		if got := unit.IsReadOnly(row.path); got != row.want {
			t.Errorf("with %v, %s is read-only: %t, want %t", unit, row.path, got, row.want)
		}
	}
}

func TestEnvironmentFileOfTheUnit(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"own", "other"} {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	unit := Unit{"EnvironmentFile": {dir + "/absent", "-" + dir + "/own"}}
	for name, want := range map[string]bool{"own": true, "./own": true, "other": false, "absent": false} {
		if got := unit.ReadsEnvironmentFile(dir + "/" + name); got != want {
			t.Errorf("the unit reads the file %s: %t, want %t", name, got, want)
		}
	}
}
