package raftstore

import (
	"bytes"
	"encoding/binary"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/segment"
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

// tornHeader is the start of an entry's frame, at which a segment ends.
var tornHeader = []byte{segment.FrameEntry, 0, 0, 0, 0, 0, 0}

// encodeFrames returns a segment in which a digit is the entry of that index, c is a commit, and _ is a hole.
func encodeFrames(t *testing.T, frames string) (b []byte) {
	for _, frame := range frames {
		header := make([]byte, frameHeaderSize)
		var entry bytes.Buffer
		switch frame {
		case '_':
		case 'c':
			header[0] = segment.FrameCommit
		default:
			must(t, new(wal.BinaryCodec).Encode(withChecksums([]*raft.Log{{Index: uint64(frame - '0'), Term: 1}})[0], &entry))
			header[0] = segment.FrameEntry
			binary.LittleEndian.PutUint32(header[4:], uint32(entry.Len()))
		}
		b = slices.Concat(b, header, entry.Bytes())
		for len(b)%frameHeaderSize != 0 {
			b = append(b, 0)
		}
	}
	return b
}

// A false proof would take an unfinished append for lost entries.
func TestOnlyAnEntryRightAfterTheCommitOfItsPredecessorIsProof(t *testing.T) {
	dir := t.TempDir()
	for frames, want := range map[string]uint64{"1c2": 1, "1c3": 0, "1c_2": 0, "1_2": 0, "1_c2": 0, "_2": 0, "_c2": 0} {
		must(t, os.WriteFile(filepath.Join(dir, "1-1.wal"), append(encodeFrames(t, frames), tornHeader...), 0o600))
		if got := FindSyncedIndex(dir); got != want {
			t.Errorf("the frames %s prove entry %d, want %d", frames, got, want)
		}
	}
}
