package systemd

import (
	"os"
	"path/filepath"
	"testing"
)

// TestSandboxOfUnit reads the project's unit, with drop-ins as "systemctl edit" writes them.
func TestSandboxOfUnit(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("SYSTEMD_UNIT_PATH", dir+string(filepath.ListSeparator)+"../../../../deploy")
	if err := os.Mkdir(filepath.Join(dir, "flotilla.service.d"), 0o755); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"a.conf": "[Service]\nReadWritePaths=/srv/old\n",
		"b.conf": "[Service]\nReadWritePaths=\nReadWritePaths = -/srv/reg \\\n \"/srv/disk 2\"\n#ReadWritePaths=/srv/off\nBindPaths=/x:/home/x\n[Unit]\nReadWritePaths=/srv/unit\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, "flotilla.service.d", name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	unit := LoadUnit("flotilla.service")
	for path, want := range map[string]bool{
		"/var/lib/flotilla": false, "/var/log/flotilla/audit.log": false, "/srv/reg/a": false, "/srv/disk 2": false, "/dev/stdout": false, "/home/x/a": false,
		"/var/lib/flotilla2": true, "/var/log/audit.log": true, "/srv/old": true, "/srv/off": true, "/srv/unit": true, "/srv/reg/../a": true,
	} {
		if got := unit.IsReadOnly(path); got != want {
			t.Errorf("%s is read-only: %t", path, got)
		}
	}
	for path, want := range map[string]string{"/root/tls.key": "ProtectHome", "/home/x/a": "", "/srv/reg": ""} {
		if got, _ := unit.IsHidden(path); got != want {
			t.Errorf("%s is hidden by %q, want %q", path, got, want)
		}
	}
	if len(LoadUnit("none.service")) > 0 {
		t.Error("a unit that is not installed has directives")
	}
}
