package disk

import (
	"os"
	"time"
)

// A download that can resume is synced while it runs, because the kernel alone would leave half a minute
// of it to a power cut. A checkpoint follows each 200th of the blob, within these limits.
const (
	checkpointsPerBlob    = 200
	minCheckpointStep     = 32 << 10 // bytes; every sync also writes to the journal, which wears out flash
	minCheckpointInterval = 100 * time.Millisecond
	maxCheckpointInterval = time.Second
	// fastDownloadRate is the number of bytes per second from which a download is not synced. It can
	// soon repeat what is lost, and the syncs would slow it down.
	fastDownloadRate = 16 << 20
)

// checkpointSchedule decides when a download is synced. With the zero value it never is.
type checkpointSchedule struct {
	step int64     // bytes between two checkpoints
	at   time.Time // start of the current interval
	size int64     // size of the file at that time
}

// newCheckpointSchedule returns the schedule for a blob of blobSize bytes, of which the file has size.
func newCheckpointSchedule(now time.Time, size, blobSize int64) checkpointSchedule {
	return checkpointSchedule{step: max(blobSize/checkpointsPerBlob, minCheckpointStep), at: now, size: size}
}

// isDue reports whether a file of that size should be synced now, and starts the next interval if the
// current one has ended.
func (c *checkpointSchedule) isDue(now time.Time, size int64) bool {
	if c.step == 0 {
		return false
	}
	elapsed := now.Sub(c.at)
	grown := size - c.size
	if elapsed < minCheckpointInterval || (elapsed < maxCheckpointInterval && grown < c.step) {
		return false
	}
	c.at = now
	c.size = size
	return float64(grown) < fastDownloadRate*elapsed.Seconds()
}

// startBackgroundSync calls syncFile in the background, unless the previous sync is still running. It does
// not block the download, because bytes held in memory during a sync would be lost in a crash too.
func (w *hashingWriter) startBackgroundSync(syncFile func() error) error {
	if w.checkpointDone != nil && len(w.checkpointDone) == 0 {
		return nil
	}
	if err := w.waitForBackgroundSync(); err != nil {
		return err
	}
	done := make(chan error, 1)
	w.checkpointDone = done
	go func() { done <- syncFile() }()
	return nil
}

// waitForBackgroundSync waits for the background sync, if any, and returns its error. After a failure it
// removes the file, because no later sync would report the lost bytes again.
func (w *hashingWriter) waitForBackgroundSync() error {
	if w.checkpointDone == nil {
		return nil
	}
	err := <-w.checkpointDone
	w.checkpointDone = nil
	if err != nil {
		_ = os.Remove(w.file.Name())
		return asDiskError(err)
	}
	return nil
}
