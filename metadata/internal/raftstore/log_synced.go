package raftstore

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"

	"github.com/hashicorp/raft-wal/segment"
)

// tailWindow is the unit in which the end of a segment is searched. So many zeros count as its unused part.
const tailWindow = 256 << 10

// FindSyncedIndex returns the last index that the newest segment in dir proves to have been durable, or 0.
//
// An append begins only after the previous one is synced. So a whole entry behind the commit frame of its predecessor
// shows that a hole before them is damage, and no unfinished write (Protocol-Aware Recovery, FAST 2018). Unlike the
// Mark, this proof survives a power cut. The last append has none.
func FindSyncedIndex(dir string) (synced uint64) {
	var previous uint64  // index of the entry in the previous frame, or 0
	var committed uint64 // index of the entry that the previous frame commits, or 0
	for b := readUsedTail(findNewestSegment(dir)); len(b) >= frameHeaderSize; {
		l, size := decodeFrame(b)
		if l != nil && l.Index == committed+1 {
			synced = max(synced, committed)
		}
		committed = 0
		if b[0] == segment.FrameCommit {
			committed = previous
		}
		previous = 0
		if l != nil {
			previous = l.Index
		}
		b = b[min(size, len(b)):]
	}
	return synced
}

// findNewestSegment returns the path of the segment that was created last, or "". Older ones may hold entries that Raft
// has truncated. A name consists of the first index and an increasing ID, both of fixed width.
func findNewestSegment(dir string) (path string) {
	files, _ := os.ReadDir(dir) // opening the log reports the error
	newest := ""
	for _, file := range files {
		if _, id, _ := strings.Cut(file.Name(), "-"); isSegment(file) && id > newest {
			newest = id
			path = filepath.Join(dir, file.Name())
		}
	}
	return path
}

// readUsedTail returns up to two windows that precede the unused part of a segment, or the first read that fails.
func readUsedTail(name string) []byte {
	f, err := os.Open(name)
	if err != nil {
		return nil
	}
	defer f.Close()
	var tail []byte
	window := make([]byte, tailWindow)
	for at := int64(0); err == nil; at += tailWindow {
		var n int
		n, err = f.ReadAt(window, at)
		if bytes.Count(window[:n], []byte{0}) == n {
			break
		}
		tail = append(tail[:0], tail[max(0, len(tail)-tailWindow):]...)
		tail = append(tail, window[:n]...)
	}
	return tail
}
