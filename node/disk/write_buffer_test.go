package disk

import (
	"bytes"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// Reads are gathered into one write, but a reader gets the bytes of a source that stalls.
func TestWriteBufferGathersForReaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var writes []string
		b := &writeBuffer{write: func(p []byte) error {
			writes = append(writes, string(p))
			return nil
		}}
		r, w := io.Pipe()
		go func() {
			for _, part := range bytes.Fields([]byte("a b c pause d e")) {
				if string(part) == "pause" {
					time.Sleep(2 * readerFlushDelay)
				} else {
					_, _ = w.Write(part)
				}
			}
		}()
		n, readErr, writeErr := b.fillAndWrite(r, make([]byte, 5), undelayedSize, func(int64) bool { return true })
		if n != 5 || readErr != nil || writeErr != nil || !slices.Equal(writes, []string{"abc", "de"}) {
			t.Errorf("%d bytes in the writes %q: %v, %v", n, writes, readErr, writeErr)
		}
	})
}

// A slow download is written as it arrives although nobody reads it, so that a crash loses next to nothing.
func TestWriteBufferKeepsNoDownloadInMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var writes []string
		b := &writeBuffer{write: func(p []byte) error {
			writes = append(writes, string(p))
			return nil
		}}
		r, w := io.Pipe()
		go func() {
			_, _ = w.Write([]byte("a"))
			time.Sleep(2 * readerFlushDelay)
			_, _ = w.Write([]byte("b"))
			time.Sleep(downloadFlushDelay)
			_, _ = w.Write([]byte("c"))
		}()
		n, readErr, writeErr := b.fillAndWrite(r, make([]byte, 3), 0, func(int64) bool { return false })
		if n != 3 || readErr != nil || writeErr != nil || !slices.Equal(writes, []string{"ab", "c"}) {
			t.Errorf("%d bytes in the writes %q: %v, %v", n, writes, readErr, writeErr)
		}
	})
}
