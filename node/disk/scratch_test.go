package disk

import (
	"bytes"
	"errors"
	"io"
	"runtime"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestScratch(t *testing.T) {
	s := newStore(t, Config{})
	b, _ := content(3*mib + 5)
	f, err := s.Scratch(t.Context(), bytes.NewReader(b), int64(len(b)))
	must(t, err)
	if runtime.GOOS != "windows" { // where the name may stay as long as the file is open
		wantFiles(t, s, 0)
	}
	got, err := io.ReadAll(io.NewSectionReader(f, 0, f.Size()))
	must(t, err)
	mapped, err := f.Map()
	must(t, err)
	if !bytes.Equal(got, b) || !bytes.Equal(mapped, b) {
		t.Errorf("%d bytes became %d in the file and %d mapped", len(b), len(got), len(mapped))
	}
	must(t, f.Close())
	wantFiles(t, s, 0)
}

func TestAnOptionalScratchFileNeedsAmpleRoom(t *testing.T) {
	s := newStore(t, Config{Capacity: 64 * mib})
	room, err := s.Room()
	must(t, err)
	largest := room / optionalScratchDivisor
	b, _ := content(int(largest))

	if _, err := s.OptionalScratch(t.Context(), bytes.NewReader(b), largest+1); !errors.Is(err, oci.ErrDiskFull) {
		t.Errorf("a file of %d bytes in a room of %d gives %v, want a full disk", largest+1, room, err)
	}
	f, err := s.OptionalScratch(t.Context(), bytes.NewReader(b), largest)
	must(t, err)
	must(t, f.Close())
}

func TestScratchOfNothing(t *testing.T) {
	f, err := newStore(t, Config{}).Scratch(t.Context(), bytes.NewReader(nil), 0)
	must(t, err)
	b, err := f.Map()
	if err != nil || len(b) != 0 || f.Size() != 0 {
		t.Errorf("%d bytes, size %d: %v", len(b), f.Size(), err)
	}
	must(t, f.Close())
}

// TestScratchRefused: what cannot be written leaves nothing behind, and takes no space
// that other writes could have.
func TestScratchRefused(t *testing.T) {
	broken := errors.New("broken")
	for _, tt := range []struct {
		name string
		r    io.Reader
		most int64
		want error
	}{
		{"more than was said", zeros(2*mib + 1), 2 * mib, oci.ErrSizeInvalid},
		{"a reader that fails", io.MultiReader(zeros(mib), errReader{broken}), 2 * mib, broken},
		{"more than the disk takes", zeros(100 * mib), 100 * mib, oci.ErrDiskFull},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newStore(t, Config{Reserve: 8 * mib})
			least := int64(40 * mib)
			s.sys.diskSpace = func(string) (uint64, uint64, error) {
				least = 40*mib - s.Stats().BytesWritten // a file without a name takes space too
				return uint64(max(least, 0)), 1 << 40, nil
			}
			_, err := s.Scratch(t.Context(), tt.r, tt.most)
			wantErr(t, err, tt.want)
			wantFiles(t, s, 0)
			least = 40*mib - s.Stats().BytesWritten
			if least < s.cfg.Reserve {
				t.Errorf("%d bytes into the reserve", s.cfg.Reserve-least)
			}
			if s.budget.inFlight != 0 {
				t.Errorf("%d bytes are still taken", s.budget.inFlight)
			}
		})
	}
}

func TestScratchAfterClose(t *testing.T) {
	s := newStore(t, Config{})
	must(t, s.Close())
	_, err := s.Scratch(t.Context(), zeros(1), 1)
	wantErr(t, err, oci.ErrUnavailable)
}
