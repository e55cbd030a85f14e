package disk

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// refuseTimes returns hooks that fail to set times with errno, for the paths that isRefused selects.
func refuseTimes(errno syscall.Errno, isRefused func(path string) bool) osHooks {
	return osHooks{setTimes: func(path string, accessed, modified time.Time) error {
		if isRefused(path) {
			return &fs.PathError{Op: "chtimes", Path: path, Err: errno}
		}
		return os.Chtimes(path, accessed, modified)
	}}
}

func TestFixedOwnerIsFoundBeforeAnyWrite(t *testing.T) {
	t.Parallel()
	for _, errno := range []syscall.Errno{syscall.EPERM, syscall.EACCES, syscall.ENOTSUP} {
		var isRefusing atomic.Bool
		isRefusing.Store(true)
		s := newStore(t, Config{sys: refuseTimes(errno, func(string) bool { return isRefusing.Load() })})
		if err := s.Full(); !errors.Is(err, ErrForbidden) {
			t.Errorf("%v at the start: %v", errno, err)
		}
		isRefusing.Store(false)
		if err := s.Full(); err != nil {
			t.Errorf("after the repair of %v: %v", errno, err)
		}
		isRefusing.Store(true)
		data, d := content(10)
		if err := s.Put(t.Context(), d, 10, bytes.NewReader(data)); err == nil || !errors.Is(s.Full(), ErrForbidden) {
			t.Errorf("%v while it runs: %v, then %v", errno, err, s.Full())
		}
	}
}

func TestOneFileOfAnotherOwnerStopsNoWrites(t *testing.T) {
	t.Parallel()
	data, d := content(10)
	var foreign string
	s := newStore(t, Config{sys: refuseTimes(syscall.EPERM, func(path string) bool { return path == foreign })})
	if err := s.Put(t.Context(), d, 10, bytes.NewReader(data)); err != nil {
		t.Fatal(err)
	}
	foreign, _ = s.blobPath(d)
	if _, held := s.Touch(d); held || s.Full() != nil {
		t.Errorf("held: %v; writes: %v", held, s.Full())
	}
}
