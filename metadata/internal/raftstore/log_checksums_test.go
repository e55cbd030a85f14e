package raftstore

import (
	"errors"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/metadata/state"
)

// unreadableWAL fails so many reads.
type unreadableWAL struct {
	WAL
	failures int
}

func (w *unreadableWAL) GetLog(index uint64, l *raft.Log) error {
	if w.failures > 0 {
		w.failures--
		return syscall.EIO
	}
	return w.WAL.GetLog(index, l)
}

func TestOnlyLastingReadFailureIsFatal(t *testing.T) {
	for failures, want := range map[int]error{1: nil, 100: state.ErrReadFailed} {
		var fatal error
		s, err := NewMemoryLog([]*raft.Log{{Index: 1, Term: 1}}, 1, Limits{}, func(err error) { fatal = err })
		if err != nil {
			t.Fatal(err)
		}
		s.WAL = &unreadableWAL{s.WAL, failures}
		s.MarkVerified()
		if err := s.GetLog(1, new(raft.Log)); (err == nil) != (want == nil) || !errors.Is(fatal, want) {
			t.Errorf("%d failures: %v; fatal: %v", failures, err, fatal)
		}
	}
}
