package disk

import (
	"bytes"
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// told counts what it is told, and the bodies of its that are open.
type told struct {
	source
	lied, open int
}

func (s *told) Next(ctx context.Context, off int64) (io.ReadCloser, int64, error) {
	body, size, err := s.source(ctx, off)
	s.open++
	return closing{body, func() { s.open-- }}, size, err
}

func (s *told) Lied() {
	s.lied++
	if s.open > 0 {
		s.lied = -1
	}
}

type closing struct {
	io.ReadCloser
	closed func()
}

func (c closing) Close() error { c.closed(); return c.ReadCloser.Close() }

// The source of a wrong blob is told once, after its last body is closed.
func TestFillTellsLiars(t *testing.T) {
	b, right := content(3 * holdbackSize)
	_, wrong := content(10)
	for _, tt := range []struct {
		name   string
		digest digest.Digest
		want   int
	}{
		{"right", right, 0},
		{"wrong", wrong, 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newStore(t, Config{})
			c := &sources{t: t, blob: b, next: []func([]byte) io.ReadCloser{dies(0), dies(1), goesOn}}
			src := &told{source: c.open}
			if _, err := readFill(t, s, tt.digest, src); (err == nil) != (tt.digest == right) {
				t.Fatal(err)
			}
			must(t, s.Close()) // the fill is over
			if src.lied != tt.want {
				t.Errorf("told %d times, want %d (-1: before the last body was closed)", src.lied, tt.want)
			}
		})
	}
}

// An empty blob has no bytes to hold back: nobody is told of one before it is
// known to be right.
func TestFillOfFalseEmptyBlob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore(t, Config{})
		_, d := content(10)
		r, size, err := s.Fill(t.Context(), d, source(func(context.Context, int64) (io.ReadCloser, int64, error) {
			return slowClose{bytes.NewReader(nil)}, 0, nil
		}))
		if err == nil {
			_ = r.Close()
		}
		if !errors.Is(err, oci.ErrDigestInvalid) {
			t.Errorf("announced %d bytes, err %v", size, err)
		}
		wantFiles(t, s, 0)
	})
}

// slowClose keeps a fill busy after its last byte.
type slowClose struct{ io.Reader }

func (slowClose) Close() error { <-time.After(time.Second); return nil }
