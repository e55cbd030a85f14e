package disk

import (
	"cmp"
	"encoding/binary"
	"hash/crc32"
	"io"
	"os"
	"slices"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// A partial file that is no longer than its blob has no gaps. A longer one ends in a range table, which lists
// the bytes that it has. The table fills the first whole block after the blob: pairs of big-endian 64-bit
// offsets (start, end), zeros, and the CRC-32 of all that in the last four bytes. It is cut off before the commit.
const (
	rangeEntrySize = 16
	// maxTableRanges is the number of ranges that fit into one block. Of more ranges, the shortest are fetched again.
	maxTableRanges = (blockSize - crc32.Size) / rangeEntrySize
)

func rangeTableOffset(blobSize int64) int64 {
	return (blobSize + blockSize - 1) / blockSize * blockSize
}

// saveRangeTable records which bytes the file of f has, if a later download can resume it. The bytes are synced
// first, so that no table lists what a power cut has lost.
func (s *Store) saveRangeTable(f *fill) error {
	if !f.resumable {
		return nil
	}
	table := encodeRangeTable(f.copyPresent())
	if err := s.sys.syncFile(f.file); err != nil {
		_ = os.Remove(f.file.Name()) // no later sync would report the lost bytes again, so the commit must fail
		return err
	}
	_, err := f.file.WriteAt(table, rangeTableOffset(f.size))
	return err
}

// encodeRangeTable returns the table for ranges, which it reorders.
func encodeRangeTable(ranges []oci.ByteRange) []byte {
	slices.SortFunc(ranges, func(a, b oci.ByteRange) int { return cmp.Compare(b.Len(), a.Len()) })
	table := make([]byte, blockSize-crc32.Size, blockSize)
	for i, r := range ranges[:min(len(ranges), maxTableRanges)] {
		binary.BigEndian.PutUint64(table[i*rangeEntrySize:], uint64(r.Start))
		binary.BigEndian.PutUint64(table[i*rangeEntrySize+8:], uint64(r.End))
	}
	return binary.BigEndian.AppendUint32(table, crc32.ChecksumIEEE(table))
}

// readPresentRanges returns the bytes that a partial file of fileSize bytes has, or none if its table is damaged.
// It leaves out the blob's last byte if no other is missing, so that a source always has something to send.
func readPresentRanges(f io.ReaderAt, fileSize, blobSize int64) (present oci.RangeSet) {
	if fileSize > blobSize {
		present = readRangeTable(f, blobSize)
	} else {
		present.Add(oci.ByteRange{End: fileSize})
	}
	if len(present) == 1 && present.Len() == blobSize {
		present[0].End--
	}
	return present
}

func readRangeTable(f io.ReaderAt, blobSize int64) (present oci.RangeSet) {
	block := make([]byte, blockSize)
	table, sum := block[:blockSize-crc32.Size], block[blockSize-crc32.Size:]
	if _, err := f.ReadAt(block, rangeTableOffset(blobSize)); err != nil || crc32.ChecksumIEEE(table) != binary.BigEndian.Uint32(sum) {
		return nil
	}
	for ; len(table) >= rangeEntrySize; table = table[rangeEntrySize:] {
		start := binary.BigEndian.Uint64(table)
		end := binary.BigEndian.Uint64(table[8:])
		if start > end || end > uint64(blobSize) {
			return nil
		}
		present.Add(oci.ByteRange{Start: int64(start), End: int64(end)})
	}
	return present
}
