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

	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

// streamingDisk has one blob, whose content comes from a reader.
type streamingDisk struct {
	Store
	content io.Reader
}

func (s streamingDisk) Open(context.Context, digest.Digest) (io.ReadSeekCloser, int64, error) {
	return struct {
		io.ReadCloser
		io.Seeker
	}{ReadCloser: io.NopCloser(s.content)}, 0, nil
}

// selectFromStream selects the base for a random layer from a single candidate.
func selectFromStream(t *testing.T, candidate io.Reader) error {
	layer := make([]byte, 10_000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(layer)
	s := &Service{self: &peers.Self{}, local: streamingDisk{content: candidate}}
	_, err := s.selectBases(t.Context(), bytes.NewReader(layer), int64(len(layer)), deltaFormat2, []Base{{}})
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
	allowance := searchAllowance(10_000, 1)
	limit, zeros := &searchLimit{w: io.Discard, allowance: searchCost{allowance, allowance}}, make([]byte, 1<<20)
	for written := int64(0); ; written += int64(len(zeros)) {
		if _, err := limit.Write(zeros); err != nil {
			return
		}
		if written > 2*minSearchWork {
			t.Fatalf("the search goes on after %d zeros", written)
		}
	}
}
