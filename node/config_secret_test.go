package node

import (
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// TestSecretAdvice: a secret that others can read, or that probably belongs to another
// mesh, is worth a warning; one that the node made itself is not.
func TestSecretAdvice(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		given := filepath.Join(t.TempDir(), "secret")
		if err := os.WriteFile(given, []byte(secretLine(7, 32)), 0o644); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(given, 0o644); err != nil { // whatever the umask
			t.Fatal(err)
		}
		for _, row := range []struct {
			file string
			want int
		}{{"", 0}, {given, 1}} {
			var log logRecord
			newCluster(t, 1, func(cfg *Config) {
				cfg.SecretFile, cfg.Log = row.file, slog.New(slog.NewTextHandler(&log, nil))
			})
			if got := log.with("level=WARN", "creates a new mesh with a secret that existed before"); len(got) != row.want {
				t.Errorf("secret file %q: %q", row.file, got)
			}
			if got := log.with("level=WARN", "every user of this machine can read"); len(got) != row.want && runtime.GOOS != "windows" {
				t.Errorf("secret file %q: %q", row.file, got)
			}
		}
	})
}
