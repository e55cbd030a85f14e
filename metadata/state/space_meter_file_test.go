package state

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
)

// closeWithMeter stores 6 bytes, counts them, closes the replica, and returns the content of its metersFile.
func closeWithMeter(t *testing.T, dir string) []byte {
	r := openReplica(t, dir)
	r.applyInTurn(founderOfLevel(FeatureLevel))
	r.pushWithBlobs(imageOf("app", "m1", nil), "base")
	_, err := r.NewMeter("**").Bytes(t.Context())
	must(t, err)
	must(t, r.Close())

	content, err := os.ReadFile(filepath.Join(dir, metersFile))
	must(t, err)
	return content
}

func TestMeterContinuesAfterARestartWithoutAScan(t *testing.T) {
	dir := t.TempDir()
	closeWithMeter(t, dir)

	r := openReplica(t, dir)
	r.pushWithBlobs(imageOf("web", "m2", nil), "base", "top") // the log is replayed before any quota is read

	if got, isCounted := r.NewMeter("**").Peek(); got != 11 || !isCounted {
		t.Errorf("after a restart and a push, the meter has %d bytes, counted: %v; want 11 without a scan", got, isCounted)
	}
	if _, isCounted := r.NewMeter("app").Peek(); isCounted {
		t.Error("a meter with other patterns has a sum without a scan")
	}
}

func TestSavedMeterThatDoesNotFitTheStateIsCountedAgain(t *testing.T) {
	for name, spoil := range map[string]func(dir string, saved []byte) []byte{
		"damaged":   func(_ string, saved []byte) []byte { return bytes.Replace(saved, []byte(":6}"), []byte(":1}"), 1) },
		"truncated": func(_ string, saved []byte) []byte { return saved[:10] },
		"outdated": func(dir string, saved []byte) []byte { // as after a release that does not know the file
			r := openReplica(t, dir)
			r.pushWithBlobs(imageOf("app", "m2", nil), "top")
			must(t, r.Close())
			return saved
		},
	} {
		dir := t.TempDir()
		must(t, os.WriteFile(filepath.Join(dir, metersFile), spoil(dir, closeWithMeter(t, dir)), 0o600))

		if got, isCounted := openReplica(t, dir).NewMeter("**").Peek(); isCounted {
			t.Errorf("with a file that is %s, the meter has %d bytes; want it to scan", name, got)
		}
	}
}
