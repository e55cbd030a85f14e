package metadata

import (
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
		countBlobs := func() (count int) {
			must(t, ReadStoppedBackup(one.dir, one.id, testLog(), func(b *Backup, _ time.Time) error {
				blobs, err := ReadBackupBlobs(b)
				count = len(blobs)
				return err
			}))
			return count
		}
		want := countBlobs()

		dir := filepath.Join(one.dir, "state")
		must(t, os.RemoveAll(dir))
		empty, err := state.Open(state.Config{Dir: dir, Log: testLog(), Fatal: func(error) {}})
		must(t, err)
		must(t, empty.Close())

		if got := countBlobs(); got != want || want == 0 {
			t.Errorf("with an empty database, the backup has %d blobs, want the %d of the whole one, and at least one", got, want)
		}
	})
}
