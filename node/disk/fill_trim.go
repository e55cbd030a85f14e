package disk

import (
	"bytes"
	"errors"
	"io"
	"os"
)

// After a power cut, a file can be longer than what reached the disk: ext4 commits a new size with any
// other file's sync, and the missing bytes then read as zeros. A download that resumed after them would
// fail its digest at the very end, and cross the link again. Zeros that belong to the blob cannot be
// told from them, so they are fetched twice.
const (
	// minLostTail is the shortest run of zeros that is dropped. Compressed data often ends in fewer.
	minLostTail = 4
	// maxLostTail limits what a start reads and drops of one file.
	maxLostTail = 32 << 20
)

// trimPartials truncates trailing zeros from the previous process's partial downloads. It skips journals
// and sparse files, which record their own durable bytes. A file that cannot be trimmed is kept, which is safe
// because the blob's digest is still verified.
func (s *Store) trimPartials() {
	for _, p := range s.listIdlePartials() {
		if blobSize, err := parseBlobSize(p.Name()); err == nil && p.FileInfo.Size() <= blobSize {
			_ = trimTrailingZeros(s.fillsDir+p.Name(), p.FileInfo.Size())
		}
	}
}

func trimTrailingZeros(path string, size int64) error {
	f, err := openFile(path, os.O_RDWR)
	if err != nil {
		return err
	}
	zeros, err := countTrailingZeros(f, size)
	if err == nil && zeros >= minLostTail {
		err = f.Truncate(size - zeros)
	}
	return errors.Join(err, f.Close())
}

// countTrailingZeros returns the number of zeros at the end of a file, up to maxLostTail.
func countTrailingZeros(f io.ReaderAt, size int64) (zeros int64, err error) {
	buf := make([]byte, smallBufferSize)
	for limit := min(size, maxLostTail); zeros < limit; {
		chunk := buf[:min(limit-zeros, smallBufferSize)]
		if _, err := f.ReadAt(chunk, size-zeros-int64(len(chunk))); err != nil {
			return 0, err
		}
		data := bytes.TrimRight(chunk, "\x00")
		zeros += int64(len(chunk) - len(data))
		if len(data) > 0 {
			break
		}
	}
	return zeros, nil
}
