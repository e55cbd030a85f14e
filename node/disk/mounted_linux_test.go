package disk

import (
	"bytes"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// mountSmall returns the directory of a new tmpfs with the given options, or skips the test.
func mountSmall(t *testing.T, options string) string {
	t.Helper()
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, options); err != nil {
		t.Skip("cannot mount a small file system: ", err)
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(dir, 0); err != nil {
			t.Error(err)
		}
	})
	return dir
}

func TestReadOnlyDiskServes(t *testing.T) {
	cfg := Config{Dir: mountSmall(t, "size=8m"), Fatal: func(err error) { t.Error("the process would end: ", err) }}
	s := newStore(t, cfg)
	good, goodDigest := content(1000)
	bad, badDigest := content(1001)
	must(t, s.Put(t.Context(), goodDigest, -1, bytes.NewReader(good)))
	must(t, s.Put(t.Context(), badDigest, -1, bytes.NewReader(bad)))
	s.damage(t, badDigest)
	must(t, os.WriteFile(filepath.Join(s.fillsDir, "put-left"), good, 0o600))
	must(t, s.Close())
	must(t, syscall.Mount("", cfg.Dir, "", syscall.MS_REMOUNT|syscall.MS_RDONLY, ""))

	s = newStore(t, cfg)
	wantErr(t, s.Full(), ErrReadOnly)
	must(t, s.Scrub(t.Context()))
	wantBlob(t, s, goodDigest, good)
	_, _, err := s.Open(t.Context(), badDigest)
	wantErr(t, err, oci.ErrBlobUnknown)
	wantErr(t, s.ObtainFrom(t.Context(), badDigest, bodyOf(bad)), oci.ErrDiskFull)

	must(t, syscall.Mount("", cfg.Dir, "", syscall.MS_REMOUNT, ""))
	must(t, s.ObtainFrom(t.Context(), badDigest, bodyOf(bad)))
	wantBlob(t, s, badDigest, bad)
}

// fillMounted stores n blobs of about size bytes on a real file system, which needs evictions.
func fillMounted(t *testing.T, cfg Config, n, size int) {
	t.Helper()
	c := &card{scale: 1, Store: newStore(t, cfg)}
	c.startEvictions(t)
	for i := range n {
		b, d := content(size - i)
		must(t, c.Put(t.Context(), d, -1, bytes.NewReader(b)))
		wantBlob(t, c.Store, d, b)
		c.mu.Lock()
		c.cached = append(c.cached, d)
		c.mu.Unlock()
	}
}

// Under a quota the file system reports free space, and refuses the write.
func TestRefusedWriteEvicts(t *testing.T) {
	plenty := func(string) (uint64, uint64, error) { return 1 << 40, 1 << 40, nil }
	fillMounted(t, Config{Dir: mountSmall(t, "size=4m"), sys: osHooks{diskSpace: plenty}}, 8, mib)
}

// There are fewer inodes than shards, so the directories of evicted blobs must go too.
func TestFewInodes(t *testing.T) {
	fillMounted(t, Config{Dir: mountSmall(t, "size=8m,nr_inodes=100")}, 300, 1000)
}
