package metadata

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// The database is not synced with each entry, so after a crash only the log has the last pushes.
func TestBackupOfAStoppedNodeHasItsWholeLog(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		_, one, _ := newStoppedMesh(t)
		readBackup := func() (stream []byte) {
			must(t, ReadStoppedBackup(one.dir, one.id, testLog(), func(b *Backup, _ time.Time) (err error) {
				stream, err = io.ReadAll(b)
				return err
			}))
			return stream
		}
		want := readBackup()

		dir := filepath.Join(one.dir, "state")
		must(t, os.RemoveAll(dir))
		empty, err := state.Open(state.Config{Dir: dir, Log: testLog(), Fatal: func(error) {}})
		must(t, err)
		must(t, empty.Close())

		got := readBackup()
		if _, err := state.StreamLevel(bytes.NewReader(got)); err != nil || !bytes.Equal(got, want) {
			t.Errorf("with an empty database, the backup has %d bytes (%v), want the same %d as with the whole one", len(got), err, len(want))
		}
	})
}
