package deltas

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"testing"
	"testing/iotest"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
)

// streamingDisk has one blob, whose content comes from a reader.
type streamingDisk struct {
	Store
	content io.Reader
}

func (s streamingDisk) Open(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	if s.Has(d) {
		return s.Store.Open(ctx, d)
	}
	return struct {
		io.ReadCloser
		io.Seeker
	}{ReadCloser: io.NopCloser(s.content)}, 0, nil
}

// selectFromStream selects the base for a random layer from a single candidate.
func selectFromStream(t *testing.T, candidate io.Reader) error {
	layer := make([]byte, 10_000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(layer)
	s := newMemoryService(t, layer)
	s.local = streamingDisk{Store: s.local, content: candidate}
	search := baseSearch{Service: s, blob: digest.FromBytes(layer), size: int64(len(layer)), format: deltaFormat3}
	search.turn = s.cores.Enqueue(cores.Task{Step: cores.Search})
	_, err := search.selectBases(t.Context(), []Base{{node: s.self.ID}})
	return err
}

// A failed read must not become the result no_base, which stays in the cache.
func TestReadErrorIsNotNoBase(t *testing.T) {
	zeros := make([]byte, 100_000)
	for _, candidate := range []io.Reader{
		iotest.TimeoutReader(iotest.OneByteReader(bytes.NewReader(zeros))), // fails once, within the magic bytes
		io.MultiReader(bytes.NewReader(zeros), iotest.ErrReader(iotest.ErrTimeout)),
	} {
		if err := selectFromStream(t, candidate); !errors.Is(err, iotest.ErrTimeout) {
			t.Errorf("the selection ends with: %v", err)
		}
	}
	if err := selectFromStream(t, bytes.NewReader(zeros)); !errors.As(err, new(noDeltaError)) {
		t.Errorf("the selection from an unrelated layer ends with: %v", err)
	}
}

// Zeros are cheap, but a search does not read more of them than of other bytes.
func TestSearchReadsLimitedZeros(t *testing.T) {
	allowance := searchAllowance(10_000, 10_000, 1)
	limit, zeros := &searchLimit{w: io.Discard, allowance: searchCost{allowance, allowance}}, make([]byte, 1<<20)
	for written := int64(0); ; written += int64(len(zeros)) {
		if _, err := limit.Write(zeros); err != nil {
			return
		}
		if written > 2*allowance {
			t.Fatalf("the search goes on after %d zeros", written)
		}
	}
}
