package disk

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
)

// WalkDigests, Stat and StoredBytes agree with Walk after every kind of change.
func TestListingsAgreeWithWalk(t *testing.T) {
	s := newStore(t, Config{})
	var paths []string
	var ds []digest.Digest
	for size := range 6 {
		b, d := content(size)
		if size == 5 {
			d = digest.SHA512.FromBytes(b)
		}
		must(t, s.Put(t.Context(), d, -1, bytes.NewReader(b)))
		path, _ := s.blobPath(d)
		paths, ds = append(paths, path), append(ds, d)
	}
	for _, step := range []struct {
		name   string
		change func()
	}{
		{"at first", func() {}},
		{"a removal", func() { s.forget(t, ds[1]) }},
		{"a commit", func() { b, _ := content(1); must(t, s.Put(t.Context(), ds[1], -1, bytes.NewReader(b))) }},
		{"a deletion by another program", func() {
			must(t, os.Remove(paths[2]))
			must(t, os.Chtimes(filepath.Dir(paths[2]), time.Time{}, time.Now().Add(time.Second))) // the clock may not have ticked
		}},
		{"foreign files", func() {
			must(t, os.Mkdir(paths[2], 0o700))
			for _, name := range []string{"x", ds[4].Encoded(), ds[3].Encoded()[:2] + strings.Repeat("A", 62)} {
				must(t, os.WriteFile(filepath.Join(filepath.Dir(paths[3]), name), []byte("x"), 0o600))
			}
		}},
		{"a hidden file", func() {
			defer s.trackBlobSizeChange(paths[4])()
			s.hasUnusableNames.Store(true)
			s.hidden.Store(paths[4], true)
		}},
	} {
		step.change()
		var got, want []digest.Digest
		var wantBytes int64
		must(t, s.Walk(t.Context(), "", func(d digest.Digest, size int64, used time.Time) bool {
			if gotSize, gotUsed, held := s.Stat(d); !held || gotSize != size || !gotUsed.Equal(used) || !slices.Contains(ds, d) {
				t.Errorf("%s: %s has %d bytes, used at %v", step.name, d, gotSize, gotUsed)
			}
			want, wantBytes = append(want, d), wantBytes+size
			return true
		}))
		must(t, s.WalkDigests(t.Context(), "", func(d digest.Digest) bool { got = append(got, d); return true }))
		if gotBytes, err := s.StoredBytes(t.Context()); err != nil || gotBytes != wantBytes || !slices.Equal(got, want) {
			t.Errorf("%s: %d bytes in %v, want %d in %v: %v", step.name, gotBytes, got, wantBytes, want, err)
		}
	}
}

func TestShardIsMeasuredOnce(t *testing.T) {
	var sizes shardSizes
	calls, modified := 0, time.Now()
	for range 4 {
		_, _ = sizes.get("dir", modified, func() (int64, error) {
			calls++
			if calls == 1 {
				sizes.forget(filepath.Join("dir", "blob")) // a change during the measurement
			}
			return 1, nil
		})
	}
	if calls != 2 {
		t.Errorf("measured %d times, want 2", calls)
	}
}

func TestIsHex(t *testing.T) {
	for c := range 256 {
		if got := isHex("0" + string([]byte{byte(c)}) + "f"); got != (strings.IndexByte("0123456789abcdef", byte(c)) >= 0) {
			t.Errorf("byte %d: %t", c, got)
		}
	}
}
