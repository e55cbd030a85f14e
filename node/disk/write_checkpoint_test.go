package disk

import (
	"errors"
	"os"
	"testing"
	"time"
)

func TestCheckpointSchedule(t *testing.T) {
	now, size := time.Now(), int64(0)
	if new(checkpointSchedule).isDue(now, 1) {
		t.Error("a file that cannot resume is synced")
	}
	const step = 100 << 10
	schedule := newCheckpointSchedule(now, size, step*checkpointsPerBlob)
	for _, row := range []struct {
		name  string
		after time.Duration
		bytes int64
		want  bool
	}{
		{"a trickle", maxCheckpointInterval / 2, 1, false},
		{"a trickle after the longest interval", maxCheckpointInterval / 2, 1, true},
		{"a step before the shortest interval", minCheckpointInterval / 2, step, false},
		{"a step after the shortest interval", minCheckpointInterval / 2, 0, true},
		{"less than a step", minCheckpointInterval, step - 1, false},
		{"the rest of the step", 0, 1, true},
		{"a fast download", time.Second, fastDownloadRate, false},
		{"a download that has slowed down", time.Second, fastDownloadRate - 1, true},
	} {
		now, size = now.Add(row.after), size+row.bytes
		if schedule.isDue(now, size) != row.want {
			t.Errorf("%s: want %t", row.name, row.want)
		}
	}
	small := newCheckpointSchedule(now, 0, minResumableSize)
	if small.isDue(now.Add(minCheckpointInterval), minCheckpointStep-1) {
		t.Error("a small blob is synced after less than the smallest step")
	}
}

func TestAFailedCheckpointDiscardsTheDownload(t *testing.T) {
	file, err := os.CreateTemp(t.TempDir(), "")
	if err != nil {
		t.Fatal(err)
	}
	_ = file.Close() // so that the sync fails
	s, w := &Store{}, &hashingWriter{file: file}
	s.sys.syncFile = (*os.File).Sync
	if err := w.startBackgroundSync(func() error { return s.sys.syncFile(w.file) }); err != nil || w.waitForBackgroundSync() == nil {
		t.Errorf("the start returns %v, or the failure is lost", err)
	}
	if _, err := os.Stat(file.Name()); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the file stays: %v", err)
	}
}
