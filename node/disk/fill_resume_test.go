package disk

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// link is a source over a link that breaks after so many bytes, again and again.
type link struct {
	blob  []byte
	left  int
	asked []int64
	lied  int
}

func (l *link) Resumes() bool { return true }
func (l *link) Held() bool    { return false }
func (l *link) Stored(int64)  {}
func (l *link) Lied()         { l.lied++ }

func (l *link) Next(_ context.Context, off int64) (io.ReadCloser, int64, error) {
	l.asked = append(l.asked, off)
	if l.left == 0 {
		return nil, 0, oci.ErrUnavailable
	}
	n := min(l.left, len(l.blob)-int(off))
	l.left -= n
	return io.NopCloser(bytes.NewReader(l.blob[off:][:n])), int64(len(l.blob)), nil
}

// TestFillGoesOn: what came of a large blob is not sent again, neither after its sources
// failed nor after a restart or a power cut. If the disk has changed some of it, the whole blob is sent.
func TestFillGoesOn(t *testing.T) {
	const size = 3 << 20
	b, d := content(size)
	for name, damage := range map[string]func(t *testing.T, part string){
		"as it was": nil,
		"shorter":   func(t *testing.T, part string) { must(t, os.Truncate(part, 1000)) },
		"ends in zeros after a power cut": func(t *testing.T, part string) {
			must(t, errors.Join(os.Truncate(part, 1000), os.Truncate(part, size/2)))
		},
		"damaged": func(t *testing.T, part string) {
			must(t, os.WriteFile(part, bytes.Repeat([]byte{1}, size/2), 0o600))
		},
		"longer than the blob": func(t *testing.T, part string) {
			must(t, os.WriteFile(part, bytes.Repeat([]byte{1}, 2*size), 0o600))
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			s, err := Open(Config{Dir: dir})
			must(t, err)
			first, second := &link{blob: b, left: size / 3}, &link{blob: b, left: size / 3}
			for _, l := range []*link{first, second} {
				if _, err := readFill(t, s, d, l); !errors.Is(err, oci.ErrUnavailable) {
					t.Fatal(err)
				}
			}
			must(t, s.Close())
			if second.asked[0] != size/3 {
				t.Errorf("asked for the bytes from %d on", second.asked[0])
			}
			parts, err := filepath.Glob(filepath.Join(dir, "fills", "*"))
			if err != nil || len(parts) != 1 {
				t.Fatalf("parts %q, %v", parts, err)
			}
			if damage != nil {
				damage(t, parts[0])
			}
			s = newStore(t, Config{Dir: dir})
			third := &link{blob: b, left: 2 * size}
			got, err := readFill(t, s, d, third)
			if strings.HasPrefix(name, "longer") { // it has no valid range table, so none of it is used
				if third.asked[0] != 0 {
					t.Errorf("asked for the bytes from %d on", third.asked[0])
				}
			} else if name == "damaged" {
				if err == nil || bytes.Equal(got, b) || third.lied != 0 {
					t.Errorf("read %d bytes of a damaged part, %v; sources blamed: %d", len(got), err, third.lied)
				}
				got, err = readFill(t, s, d, third)
			} else if want := map[bool]int64{true: size / 3 * 2, false: 1000}[damage == nil]; third.asked[0] != want {
				t.Errorf("asked for the bytes from %d on, want %d", third.asked[0], want)
			}
			if err != nil || !bytes.Equal(got, b) {
				t.Fatalf("read %d bytes, %v", len(got), err)
			}
			wantBlob(t, s, d, b)
			wantFiles(t, s, 1)
		})
	}
}

// TestSmallLayerArrivesInInstalments: a site's daily budget or time window may be too small for any layer.
func TestSmallLayerArrivesInInstalments(t *testing.T) {
	const instalments, instalmentSize = 4, 25 << 10
	b, d := content(instalments * instalmentSize)
	s := newStore(t, Config{})
	for i := 1; i <= instalments; i++ {
		if _, err := readFill(t, s, d, &link{blob: b, left: instalmentSize}); (err == nil) != (i == instalments) {
			t.Fatalf("instalment %d: %v", i, err)
		}
	}
	wantBlob(t, s, d, b)
}

// young is a source of a copy that still grows: it denies what it does not have yet.
type young struct {
	link
	has int64
}

func (y *young) Next(ctx context.Context, off int64) (io.ReadCloser, int64, error) {
	if off >= y.has {
		y.asked = append(y.asked, off)
		return nil, 0, oci.ErrBlobUnknown
	}
	y.has = int64(len(y.blob))
	return y.link.Next(ctx, off)
}

// TestPartAheadOfAll: what was left of a blob is more than anybody else has of it now. The download
// follows from the start.
func TestPartAheadOfAll(t *testing.T) {
	const size = 3 << 20
	b, d := content(size)
	s := newStore(t, Config{})
	if got, err := readFill(t, s, d, &link{blob: b, left: size / 2}); err == nil {
		t.Fatalf("%d bytes came over a broken link", len(got))
	}
	src := &young{link{blob: b, left: size}, size / 3}
	if got, err := readFill(t, s, d, src); err != nil || !bytes.Equal(got, b) || len(src.asked) != 2 {
		t.Errorf("read %d bytes, %v; asked for those from %d on", len(got), err, src.asked)
	}
}

func TestPartOfTruncatedCopyIsReplaced(t *testing.T) {
	const size = 3 << 20
	b, d := content(size)
	s := newStore(t, Config{})
	if got, err := readFill(t, s, d, &link{blob: b[:size/2], left: size / 3}); err == nil {
		t.Fatalf("%d bytes came over a broken link", len(got))
	}
	if got, err := readFill(t, s, d, &link{blob: b, left: 2 * size}); err != nil || !bytes.Equal(got, b) {
		t.Errorf("read %d bytes, %v", len(got), err)
	}
	wantFiles(t, s, 1)
}

// TestPartsOfFullDisk: parts that no download came back to for a while make room on a full disk.
func TestPartsOfFullDisk(t *testing.T) {
	const size = 3 << 20
	b, d := content(size)
	s := newStore(t, Config{UploadTTL: 24 * time.Hour})
	if got, err := readFill(t, s, d, &link{blob: b, left: size / 2}); err == nil {
		t.Fatalf("%d bytes came over a broken link", len(got))
	}
	left := func() int {
		parts, err := filepath.Glob(filepath.Join(s.cfg.Dir, "fills", "*"))
		must(t, err)
		return len(parts)
	}
	s.Sweep(time.Now().Add(time.Hour))
	if left() != 1 {
		t.Errorf("%d parts with room on the disk", left())
	}
	s.cfg.Reserve = 1 << 60
	s.Sweep(time.Now())
	if left() != 1 {
		t.Errorf("%d parts right after the download", left())
	}
	s.Sweep(time.Now().Add(time.Hour))
	if left() != 0 {
		t.Errorf("%d parts on a full disk", left())
	}
}
