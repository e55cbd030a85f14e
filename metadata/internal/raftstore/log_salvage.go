package raftstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/segment"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

const (
	// frameHeaderSize is also the alignment of the frames in a segment. A header has the type in its first byte,
	// and the length in its last four.
	frameHeaderSize = 8
	sectorSize      = 4096
)

// Salvage returns the entries that follow after without a gap, from the segment files of a damaged log. It needs no
// list of segments and reads past holes, because each entry has its own checksum.
func Salvage(dir string, after state.Position) ([]*raft.Log, error) {
	files, err := os.ReadDir(dir) // sorted by first index, so an entry follows any that it has replaced
	if err != nil && !durable.IsDamage(err) {
		return nil, err
	}
	found := make(map[uint64]*raft.Log)
	for _, file := range files {
		if !isSegment(file) {
			continue
		}
		b, err := readAroundBadSectors(filepath.Join(dir, file.Name()))
		if err != nil && !durable.IsDamage(err) && !durable.IsReadFailure(err) {
			return nil, err
		}
		for len(b) >= frameHeaderSize {
			l, size := decodeFrame(b)
			if l != nil && l.Index > after.Index {
				found[l.Index] = l
			}
			b = b[min(size, len(b)):]
		}
	}
	var entries []*raft.Log
	term := after.Term
	for l := found[after.Index+1]; l != nil && l.Term >= term; l = found[l.Index+1] {
		entries = append(entries, l)
		term = l.Term
	}
	return entries, nil
}

// readAroundBadSectors returns the content of a file, with zeros in place of the sectors that cannot be read.
func readAroundBadSectors(name string) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	b := make([]byte, info.Size())
	for at := 0; at < len(b); {
		n, err := f.ReadAt(b[at:], int64(at))
		if err == nil || errors.Is(err, io.EOF) {
			break
		}
		at = ((at+n)/sectorSize + 1) * sectorSize
	}
	return b, nil
}

// decodeFrame returns the entry at the start of b, or nil if there is no whole one, and the distance to the next
// place at which a frame can start.
func decodeFrame(b []byte) (*raft.Log, int) {
	if b[0] != segment.FrameEntry {
		return nil, frameHeaderSize
	}
	length := binary.LittleEndian.Uint32(b[4:])
	if uint64(length) > uint64(len(b)-frameHeaderSize) {
		return nil, frameHeaderSize
	}
	end := frameHeaderSize + int(length)
	l := new(raft.Log)
	if decodeEntry(b[frameHeaderSize:end], l) != nil || !bytes.Equal(l.Extensions, entryChecksum(*l)) {
		return nil, frameHeaderSize
	}
	return l, (end + frameHeaderSize - 1) / frameHeaderSize * frameHeaderSize
}

func decodeEntry(b []byte, l *raft.Log) (err error) {
	defer recoverAsError(&err)
	return new(wal.BinaryCodec).Decode(b, l)
}
