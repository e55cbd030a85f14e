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
			for part := range bytes.FieldsSeq([]byte("a b c pause d e")) {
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

// On a slow link there is nothing to gather, so a hop of a chain adds no delay.
func TestWriteBufferPassesRareReadsOnAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const gap = 10 * readerFlushDelay
		began := time.Now()
		var delays []time.Duration
		b := &writeBuffer{write: func([]byte) error {
			delays = append(delays, time.Since(began)%gap)
			return nil
		}}
		r, w := io.Pipe()
		go func() {
			for range 4 {
				time.Sleep(gap)
				_, _ = w.Write([]byte("a"))
			}
		}()
		_, _, _ = b.fillAndWrite(r, make([]byte, 4), undelayedSize, func(int64) bool { return true })
		if !slices.Equal(delays, []time.Duration{readerFlushDelay, 0, 0, 0}) {
			t.Errorf("the writes were delayed by %v", delays)
		}
	})
}

type panickingReader struct{}

func (panickingReader) Read([]byte) (int, error) { panic("the body has a bug") }

// A panic in the body stays one that net/http can recover from, and no write follows it.
func TestWriteBufferSurvivesPanicInRead(t *testing.T) {
	b := &writeBuffer{write: func([]byte) error { return nil }}
	defer func() {
		cause := recover()
		b.mu.Lock()
		defer b.mu.Unlock()
		if cause == nil || len(b.pending) > 0 || b.armedFor != 0 {
			t.Errorf("after the panic %v, %d bytes are pending for %v", cause, len(b.pending), b.armedFor)
		}
	}()
	_, _, _ = b.fillAndWrite(io.MultiReader(bytes.NewReader([]byte("a")), panickingReader{}), make([]byte, 2), 0, func(int64) bool { return false })
}
