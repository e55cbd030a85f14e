package raftstore

import (
	"bytes"
	"os"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

func TestFindSyncedIndex(t *testing.T) {
	for _, row := range []struct {
		name         string
		hole         byte // the entry whose end and the following header are zeros
		truncateFrom uint64
		want         uint64
	}{
		{name: "a whole log", want: 8},
		{name: "a hole before a later append", hole: 6, want: 8},
		{name: "an unfinished append whose later sectors were written", hole: 10, want: 8},
		{name: "an unfinished append without its first entry", hole: 9, want: 4},
		{name: "entries that a leader has replaced", truncateFrom: 3},
	} {
		dir := t.TempDir()
		s, err := OpenLog(dir, hclog.NewNullLogger(), Limits{MaxLogBytes: 1 << 30, SegmentSize: 2 << 20}, func(err error) { t.Error(err) })
		must(t, err)
		makeData := func(index byte) []byte { return bytes.Repeat([]byte{'a' + index}, tailWindow/6) }
		for _, indexes := range [][]byte{{1, 2}, {3, 4}, {5, 6, 7, 8}, {9, 10, 11, 12}} {
			var batch []*raft.Log
			for _, i := range indexes {
				data := makeData(i)
				if i == 1 { // the log exceeds two windows
					data = bytes.Repeat(data, 4)
				}
				batch = append(batch, &raft.Log{Index: uint64(i), Term: 1, Data: data})
			}
			must(t, s.StoreLogs(batch))
		}
		if row.truncateFrom > 0 {
			must(t, s.DeleteRange(row.truncateFrom, 12))
		}
		must(t, s.Close())
		if row.hole > 0 {
			b, err := os.ReadFile(findNewestSegment(dir))
			must(t, err)
			end := bytes.Index(b, makeData(row.hole)) + tailWindow/6
			clear(b[end-256 : end+256])
			must(t, os.WriteFile(findNewestSegment(dir), b, 0o600))
		}
		if got := FindSyncedIndex(dir); got != row.want {
			t.Errorf("%s: got %d, want %d", row.name, got, row.want)
		}
	}
}
