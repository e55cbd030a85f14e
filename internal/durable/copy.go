package durable

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io/fs"
	"math/bits"
	"os"
	"path/filepath"
	"slices"
)

// copySuffix names the second copy of a file, which holds the content followed by its CRC-32.
const copySuffix = ".copy"

// WriteWithCopy is WriteFile for a small file that cannot be derived again. It also writes a second copy with a
// checksum. Either file is left alone if it has the right content.
func WriteWithCopy(name string, b []byte) error {
	if err := writeIfDifferent(name, b); err != nil {
		return err
	}
	return writeIfDifferent(name+copySuffix, binary.BigEndian.AppendUint32(slices.Clone(b), crc32.ChecksumIEEE(b)))
}

// RemoveCopy durably deletes the second copy of a file, if there is one.
func RemoveCopy(name string) error { return removeFile(name + copySuffix) }

// RemoveWithCopy durably deletes a file and its second copy, where they exist. The copy goes first, so that a crash
// never leaves what looks like a lost file.
func RemoveWithCopy(name string) error {
	if err := RemoveCopy(name); err != nil {
		return err
	}
	return removeFile(name)
}

func removeFile(name string) error {
	err := os.Remove(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(err, SyncFolder(filepath.Dir(name)))
}

// StatWithCopy describes the older of a file and its second copy, so that restoring one does not change the time.
// It returns fs.ErrNotExist only if both are missing, which makes it the test for a marker file.
func StatWithCopy(name string) (fs.FileInfo, error) {
	file, err := os.Stat(name)
	saved, copyErr := os.Stat(name + copySuffix)
	if copyErr == nil && (err != nil || saved.ModTime().Before(file.ModTime())) {
		return saved, nil
	}
	return file, err
}

func writeIfDifferent(name string, b []byte) error {
	if old, err := os.ReadFile(name); err == nil && bytes.Equal(old, b) {
		return nil
	}
	return WriteFile(name, b)
}

// ReadWithCopy returns the content of a file, or that of its second copy if the file is damaged, missing or
// cannot be read. It writes nothing.
//
// Operators and earlier releases change a file without its copy. So a file that differs from the copy is used if
// isPlausible accepts it, unless the difference is a single bit.
func ReadWithCopy(name string, isPlausible func([]byte) bool) (b []byte, isFromCopy bool, err error) {
	b, err = ReadFile(name)
	saved, hasCopy := readCopy(name)
	switch {
	case !hasCopy, err != nil && !IsDamage(err) && !IsReadFailure(err):
		return b, false, err
	case len(saved) == 0 && !isPlausible(saved): // four zeros are also the checksum of nothing
		return b, false, err
	case err == nil && bytes.Equal(b, saved):
		return b, false, nil
	case err == nil && isPlausible(b) && !differsInOneBit(b, saved):
		return b, false, nil
	}
	return saved, true, nil
}

func readCopy(name string) (content []byte, isWhole bool) {
	b, err := os.ReadFile(name + copySuffix)
	size := len(b) - crc32.Size
	if err != nil || size < 0 {
		return nil, false
	}
	return b[:size], crc32.ChecksumIEEE(b[:size]) == binary.BigEndian.Uint32(b[size:])
}

func differsInOneBit(a, b []byte) bool {
	if len(a) != len(b) {
		return false
	}
	flipped := 0
	for i := range a {
		flipped += bits.OnesCount8(a[i] ^ b[i])
	}
	return flipped == 1
}
