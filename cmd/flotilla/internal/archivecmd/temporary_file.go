package archivecmd

import (
	"fmt"
	"io"
	"os"
)

// copyToTemporaryFile copies a stream to a file, so that it can be read in any order. name describes the
// stream in errors. discard closes and deletes the file.
func copyToTemporaryFile(name string, r io.Reader) (_ *os.File, discard func(), _ error) {
	f, err := os.CreateTemp("", "flotilla-")
	if err != nil {
		return nil, nil, err
	}
	isDeleted := os.Remove(f.Name()) == nil // Windows cannot delete an open file
	discard = func() {
		_ = f.Close()
		if !isDeleted {
			_ = os.Remove(f.Name())
		}
	}
	stream := newProgressReader(r, "read", 0)
	_, err = io.Copy(f, stream)
	stream.bar.End()
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if err != nil {
		discard()
		return nil, nil, fmt.Errorf("copy %s to a temporary file, whose directory TMPDIR selects: %w", name, err)
	}
	return f, discard, nil
}
