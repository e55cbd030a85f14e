package disk

import (
	"context"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// hungTicks is the watchdog's timeout, in ticks of one second.
const hungTicks = 10

// stalledTicks is how long the watchdog waits for its probe if Config.ToleratesStalls allows it.
const stalledTicks = 300

// fillCreateTicks is how long a download waits for the creation of its file.
const fillCreateTicks = 5

// errStalled is also ErrDiskFull, for which callers pass a pull through.
var errStalled = oci.ErrUnavailable.Because("this node's disk does not complete writes").Wrap(oci.ErrDiskFull.Because("check the disk"))

// watchdog detects a hung disk, on which a sync blocks forever instead of failing. A long operation
// alone proves nothing, since it may be writing gigabytes to a slow disk. So after hungTicks the
// watchdog probes the disk with a small sync. If that takes hungTicks too, the disk is hung, and the
// Raft log could not be written either. Time is counted in ticks so that a paused process sees one
// tick, not the whole pause.
type watchdog struct {
	probe func() // performs a small sync; returns when it has succeeded or failed

	toleratesStalls func() bool // see Config.ToleratesStalls; may be nil
	isStalled       atomic.Bool // the running probe has taken hungTicks

	mu      sync.Mutex
	pending map[*operation]struct{} // operations in progress

	running sync.WaitGroup // waits for run and for a running probe
}

type operation struct {
	name  string
	ticks int // age of the operation; guarded by watchdog.mu
}

// track registers a disk operation. The caller calls done when the operation returns.
func (w *watchdog) track(name string) (done func()) {
	op := &operation{name: name}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.pending == nil {
		w.pending = map[*operation]struct{}{}
	}
	w.pending[op] = struct{}{}
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.pending, op)
	}
}

// run monitors the tracked operations until ctx ends. If the disk hangs, it calls onHang once and
// returns.
func (w *watchdog) run(ctx context.Context, ticks <-chan time.Time, onHang func(error)) {
	var slow string
	var probeDone chan struct{} // non-nil while a probe runs; closed when it returns
	waited := 0
	for waited < hungTicks || (waited < stalledTicks && w.toleratesStalls != nil && w.toleratesStalls()) {
		w.isStalled.Store(waited >= hungTicks)
		select {
		case <-ctx.Done():
			return
		case <-probeDone: // the disk is only busy
			probeDone, waited = nil, 0
			w.resetAges()
		case <-ticks:
			if probeDone != nil {
				waited++
			} else if slow = w.ageOperations(); slow != "" {
				probeDone = w.startProbe()
			}
		}
	}
	onHang(fmt.Errorf("%s: no answer from the disk for %d s", slow, hungTicks+waited))
}

// ageOperations adds one tick to every pending operation, and returns the name of one that has
// reached hungTicks, or "".
func (w *watchdog) ageOperations() (slow string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for op := range w.pending {
		op.ticks++
		if op.ticks >= hungTicks {
			slow = op.name
		}
	}
	return slow
}

// resetAges restarts the timeout of every pending operation.
func (w *watchdog) resetAges() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for op := range w.pending {
		op.ticks = 0
	}
}

func (w *watchdog) startProbe() (done chan struct{}) {
	done = make(chan struct{})
	w.running.Go(func() {
		defer close(done)
		w.probe()
	})
	return done
}

// instrument returns hooks whose syncs and renames are tracked by the watchdog.
func (w *watchdog) instrument(hooks osHooks) osHooks {
	syncFile := hooks.syncFile
	syncFolder := hooks.syncDir
	rename := hooks.rename
	hooks.syncFile = func(f *os.File) error {
		defer w.track("sync a file")()
		return syncFile(f)
	}
	hooks.syncDir = func(path string) error {
		defer w.track("sync a folder")()
		return syncFolder(path)
	}
	hooks.rename = func(root, from, to string) error {
		defer w.track("rename a file")()
		return rename(root, from, to)
	}
	return hooks
}

// IsStalled reports whether the disk has stopped completing writes.
func (s *Store) IsStalled() bool { return s.watchdog.isStalled.Load() }

// createUnlessStalled is createTemp for a download, whose readers can do without the file. It stops waiting after
// fillCreateTicks. The file is removed if it is created after that.
func (s *Store) createUnlessStalled(prefix string) (*os.File, error) {
	type result struct {
		file *os.File
		err  error
	}
	created := make(chan result)
	abandoned := make(chan struct{})
	s.watchdog.running.Go(func() {
		file, err := s.createTemp(prefix)
		select {
		case created <- result{file, err}:
		case <-abandoned:
			if err == nil {
				_ = file.Close()
				_ = os.Remove(file.Name())
			}
		}
	})
	for range fillCreateTicks {
		select {
		case r := <-created:
			return r.file, r.err
		case <-time.After(time.Second):
		}
	}
	close(abandoned)
	return nil, errStalled
}

// startWatchdog runs the watchdog in the background until ctx ends.
func (s *Store) startWatchdog(ctx context.Context) {
	s.watchdog.probe, s.watchdog.toleratesStalls = s.probeDisk, s.cfg.ToleratesStalls
	s.watchdog.running.Go(func() {
		ticker := time.NewTicker(time.Second)
		defer ticker.Stop()
		s.watchdog.run(ctx, ticker.C, func(err error) { _ = s.markFailed(err) })
	})
}

// probeDisk writes and syncs one byte, to test whether the disk responds. Even a failed call counts as a
// response. A sync error other than a full disk marks the Store as failed.
func (s *Store) probeDisk() {
	f, err := s.createTemp("probe-")
	if err != nil {
		return
	}
	defer func() {
		_ = f.Close()
		_ = os.Remove(f.Name())
	}()
	if _, err := f.Write([]byte{0}); err != nil {
		return
	}
	if err := s.sys.syncFile(f); err != nil && !isDiskFull(err) {
		_ = s.markFailed(err)
	}
}
