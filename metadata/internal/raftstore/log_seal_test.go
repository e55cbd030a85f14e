package raftstore

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/metadb"
)

// A crash comes after a segment is sealed, and before the list of segments says so.
func TestCrashAtEndOfSegment(t *testing.T) {
	const segmentSize = 64 << 10
	entry := func(index uint64, size int) *raft.Log {
		return &raft.Log{Index: index, Term: 1, Data: make([]byte, size)}
	}
	fill := func(s *Log) error { return s.StoreLog(entry(4, segmentSize)) }
	truncate := func(s *Log) error { return s.DeleteRange(3, 3) }
	for name, row := range map[string]struct {
		seal     func(*Log) error
		isTorn   bool
		wantLast uint64
	}{
		"a full segment":                 {fill, false, 4},
		"a full segment and a power cut": {fill, true, 3},
		"a truncation":                   {truncate, false, 3},
		"a truncation and a power cut":   {truncate, true, 3},
	} {
		t.Run(name, func(t *testing.T) {
			require := func(errs ...error) {
				t.Helper()
				if err := errors.Join(errs...); err != nil {
					t.Fatal(err)
				}
			}
			dir := filepath.Join(t.TempDir(), "raft")
			require(os.Mkdir(dir, 0o700))
			open := func() *Log {
				s, err := OpenLog(dir, hclog.NewNullLogger(), Limits{MaxLogBytes: 1 << 30, SegmentSize: segmentSize}, func(err error) { t.Error(err) })
				require(err)
				return s
			}
			s := open()
			require(s.StoreLogs([]*raft.Log{entry(1, 9), entry(2, 9), entry(3, 9)}))
			sealed := findNewestSegment(dir)
			list, err := os.ReadFile(filepath.Join(dir, metadb.FileName))
			require(err, row.seal(s), s.DeleteRange(99, 99), s.Close()) // the deletion waits for the rotation
			meta, err := readLogMeta(dir)
			require(err, os.Remove(findNewestSegment(dir)), os.WriteFile(filepath.Join(dir, metadb.FileName), list, 0o600))
			if row.isTorn {
				require(os.Truncate(sealed, int64(meta.segments.Segments[0].IndexStart)), os.Truncate(sealed, 2*segmentSize))
			}
			for next := row.wantLast + 1; next <= row.wantLast+2; next++ {
				s = open()
				require(s.StoreLog(entry(next, 9)))
				for i := range next {
					require(s.GetLog(i+1, new(raft.Log)))
				}
				require(s.Close())
			}
		})
	}
}
