package recode

import (
	"fmt"
	"io"
)

const (
	// maxWindowInMemory is how much of a zstd window stays in memory if the rest can go to disk. It
	// covers the usual encoders at their default settings.
	maxWindowInMemory = 8 << 20
	// spillSize is the unit in which older data leaves memory.
	spillSize = 4 << 20
	// maxZstdWindow is the largest window that zstd's own program writes.
	maxZstdWindow = 2 << 30
)

// SpillFile is a temporary file with part of a zstd window. Close deletes it.
type SpillFile interface {
	io.ReaderAt
	io.Closer
}

// SpillFunc writes data to a new temporary file. It must not keep data.
type SpillFunc func(data []byte) (SpillFile, error)

// zstdWindow holds the data of a frame that matches can still refer to: the recent part in memory,
// and the rest in temporary files.
type zstdWindow struct {
	spill   SpillFunc // if nil, the whole window stays in memory
	size    int64     // the window that the frame declares
	kept    int       // least number of recent bytes that stay in memory
	recent  []byte
	spilled []SpillFile // spillSize bytes each, oldest first; the last one ends where recent starts
}

// startFrame empties the window, and gives it a new size.
func (w *zstdWindow) startFrame(size int64) {
	w.deleteOldestSpillFiles(len(w.spilled))
	w.size, w.recent = size, w.recent[:0]
	if w.spill != nil {
		size = min(size, maxWindowInMemory)
	}
	w.kept = int(size)
	// Untouched pages use no physical memory, and a single allocation leaves no garbage. The size
	// is rounded up, so that frames with ever larger windows do not each cause an allocation.
	if need := (max(w.kept, maxWindowInMemory)+spillSize-1)/spillSize*spillSize + spillSize + maxZstdBlockSize; cap(w.recent) < need {
		w.recent = make([]byte, 0, need)
	}
}

// deleteOldestSpillFiles closes the n oldest spill files, which deletes them.
func (w *zstdWindow) deleteOldestSpillFiles(n int) {
	for _, f := range w.spilled[:n] {
		_ = f.Close() // the file was only read
	}
	w.spilled = w.spilled[n:]
}

// makeRoom ensures that recent has the capacity for one more block.
func (w *zstdWindow) makeRoom() error {
	if len(w.recent) < w.kept+spillSize {
		return nil
	}
	if onDisk := w.size - int64(w.kept); onDisk > 0 {
		f, err := w.spill(w.recent[:spillSize])
		if err != nil {
			return fmt.Errorf("write a zstd window to disk: %w", err)
		}
		w.spilled = append(w.spilled, f)
		w.deleteOldestSpillFiles(max(0, len(w.spilled)-int((onDisk+spillSize-1)/spillSize)))
	}
	w.recent = w.recent[:copy(w.recent, w.recent[spillSize:])]
	return nil
}

// appendMatch appends length bytes that repeat the data at the given distance.
func (w *zstdWindow) appendMatch(distance int64, length int) error {
	pos := len(w.recent)
	end := len(w.recent) + length
	if distance <= 0 || distance > int64(pos)+int64(len(w.spilled))*spillSize {
		return corruptZstd("match offset")
	}
	w.recent = w.recent[:end]
	for pos < end && distance > int64(pos) {
		at := int64(len(w.spilled))*spillSize + int64(pos) - distance
		part := w.recent[pos:min(end, pos+spillSize-int(at%spillSize))]
		if n, err := w.spilled[at/spillSize].ReadAt(part, at%spillSize); n < len(part) {
			return fmt.Errorf("read a zstd window from disk: %w", noEOF(err))
		}
		pos += len(part)
	}
	for from := int64(pos) - distance; pos < end; { // a match may overlap its own output, and then repeats it
		pos += copy(w.recent[pos:end], w.recent[from:pos])
	}
	return nil
}
