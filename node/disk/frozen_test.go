package disk

import (
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// ErrDiskFull makes the caller pass the blob through from its source.
func TestDownloadDoesNotWaitForAFrozenFileSystem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var isFrozen atomic.Bool
		thawed := make(chan struct{})
		s := newStore(t, Config{ToleratesStalls: func() bool { return true }, sys: osHooks{createFile: func(path string) (*os.File, error) {
			if isFrozen.Load() {
				<-thawed
			}
			return os.Create(path)
		}}})
		must(t, s.Full())
		isFrozen.Store(true)
		b, d := content(1000)
		for _, limit := range []time.Duration{5 * time.Second, 0} { // before and after the watchdog has noticed
			began := time.Now()
			_, err := readFill(t, s, d, bodyOf(b))
			wantErr(t, err, oci.ErrDiskFull)
			if took := time.Since(began); took > limit {
				t.Errorf("the reader waited for %v, want at most %v", took, limit)
			}
			time.Sleep(time.Minute)
		}
		close(thawed)
		synctest.Wait()
		wantFiles(t, s, 0)
		_, err := readFill(t, s, d, bodyOf(b))
		must(t, err)
	})
}
