package deltas

import (
	"bytes"
	"context"
	"io"
	"slices"
	"sync"
	"testing"
	"testing/iotest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// memoryJournal is a Journal with room for limit bytes.
type memoryJournal struct {
	mu    sync.Mutex
	data  []byte
	limit int
}

func (j *memoryJournal) ReadAt(p []byte, off int64) (int, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return bytes.NewReader(j.data).ReadAt(p, off)
}

func (j *memoryJournal) Size() int64 {
	j.mu.Lock()
	defer j.mu.Unlock()
	return int64(len(j.data))
}

func (*memoryJournal) Ended() <-chan struct{} { return nil }

func (j *memoryJournal) Clear() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.data = nil
}

func (j *memoryJournal) Append(_ context.Context, p []byte) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if len(j.data)+len(p) > j.limit {
		return oci.ErrDiskFull
	}
	j.data = append(j.data, p...)
	return nil
}

// receiveAll passes body through an inbox, and returns what the decoder gets.
func receiveAll(ctx context.Context, p *partialDelta, body io.Reader, resp Response) (got []byte) {
	in := newDeltaInbox(io.NopCloser(body), p, true)
	in.receive(ctx, deltaLabel{Base: `"sha256:` + baseList(bytes.Repeat([]byte("a"), 64)) + `"`, Format: deltaFormat2}, resp)
	for buf := make([]byte, 7); ; {
		n, _, err := in.read(buf)
		got = append(got, buf[:n]...)
		if err != nil {
			return got
		}
	}
}

// TestDeltaResumesAtEveryByte: wherever a delta is cut, a later download reads the journal, gets the
// rest, and has each byte once and no keep-alive.
func TestDeltaResumesAtEveryByte(t *testing.T) {
	records := [][]byte{{recRecipe, 0, 0, 1, 'x'}, {recDelta, 0, 0, 6, recKeepAlive, 0, 0, 0, 1, 2}, {recLayout, 0, 0, 0}, {recEnd, 0, 0, 0}}
	whole := slices.Concat(records...)
	sentFrom := func(offset int) (sent []byte) {
		for _, record := range records {
			if offset <= 0 {
				sent = append(sent, recKeepAlive, 0, 0, 1, byte(senderAdvanced))
			}
			sent = append(sent, record[min(max(offset, 0), len(record)):]...)
			offset -= len(record)
		}
		return sent
	}
	for cut := range sentFrom(0) {
		journal := &memoryJournal{limit: 1000}
		receiveAll(t.Context(), &partialDelta{journal: journal, limit: 1000}, iotest.OneByteReader(bytes.NewReader(sentFrom(0)[:cut])), Response{})
		p := &partialDelta{journal: journal, limit: 1000}
		if journal.Size() > 0 {
			if err := p.readJournal(); err != nil {
				t.Fatal(err)
			}
		}
		offset, _ := p.resumeMarks()
		if got := receiveAll(t.Context(), p, bytes.NewReader(sentFrom(int(offset.offset))), Response{offset: offset}); !bytes.Equal(got, whole) {
			t.Errorf("cut after %d bytes, resumed at %d: %v", cut, offset.offset, got)
		}
	}
}

// FuzzDeltaInbox: whatever a journal holds and a sender sends, the journal stays within its limit and
// the decoder gets no more than there was.
func FuzzDeltaInbox(f *testing.F) {
	f.Add([]byte(nil), []byte{recKeepAlive, 0, 0, 1, 3, recStart, 0, 0, 8, 0, 0, 0, 0, 0, 0, 0, 0, recRecipe, 0, 0, 1, 'x'}, true)
	f.Add([]byte("{}\nrest"), []byte{recStart, 0, 0, 8, 255, 0, 0, 0, 0, 0, 0, 0}, true)
	f.Add([]byte("{"), []byte{recKeepAlive, 255, 255, 255}, false)
	f.Fuzz(func(t *testing.T, saved, sent []byte, hasPreamble bool) {
		const limit = 1 << 16
		if len(saved)+len(sent) > limit {
			return // receiveAll has no decoder that would take unsaved bytes
		}
		p := &partialDelta{journal: &memoryJournal{data: slices.Clone(saved), limit: 2 * limit}, limit: limit}
		if p.readJournal() != nil {
			p.discard()
		}
		if got := receiveAll(t.Context(), p, bytes.NewReader(sent), Response{hasPreamble: hasPreamble}); len(got) > len(saved)+len(sent) || p.saved > limit {
			t.Errorf("%d bytes read and %d saved", len(got), p.saved)
		}
		parseDeltaPrefix(string(sent))
	})
}
