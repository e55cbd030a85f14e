package disk

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
)

// A corrupt inode can be neither opened nor replaced, until fsck has removed it.
func TestBlobWithCorruptInodeIsStoredAgain(t *testing.T) {
	b, d := content(1000)
	for name, store := range map[string]func(*Store) error{
		"push":   func(s *Store) error { return s.Put(t.Context(), d, -1, bytes.NewReader(b)) },
		"repair": func(s *Store) error { return s.ObtainFrom(t.Context(), d, bodyOf(b)) },
	} {
		t.Run(name, func(t *testing.T) {
			var isCorrupt atomic.Bool
			isBad := func(path string) bool { return isCorrupt.Load() && filepath.Base(path) == d.Encoded() }
			told := make(chan digest.Digest, 10)
			cfg := Config{Dir: t.TempDir(), Bad: func(d digest.Digest) { told <- d }}
			cfg.sys.openBlob = func(path string) (*os.File, error) {
				if isBad(path) {
					return nil, syscall.EBADMSG
				}
				return openWithoutAccessTime(path)
			}
			cfg.sys.rename = func(root, from, to string) error {
				if isBad(to) {
					return syscall.EBADMSG
				}
				return rename(root, from, to)
			}
			s := newStore(t, cfg)
			must(t, store(s))
			isCorrupt.Store(true)
			must(t, s.Scrub(t.Context())) // no client needs to read it (nspcc-dev/neofs-node#2085)
			if s.Has(d) || s.CanRead(d) || <-told != d {
				t.Fatal("the copy still counts")
			}
			must(t, store(s))
			wantBlob(t, s, d, b)
			for _, isRepaired := range []bool{false, true} {
				must(t, s.Close())
				isCorrupt.Store(!isRepaired)
				s = newStore(t, cfg)
				wantBlob(t, s, d, b)
				listed := 0
				must(t, s.WalkDigests(t.Context(), "", func(digest.Digest) bool { listed++; return true }))
				if warning := s.DescribeDamage(); listed != 1 || (warning == "") != isRepaired {
					t.Errorf("after fsck: %t; %d blobs, and the warning %q", isRepaired, listed, warning)
				}
			}
		})
	}
}

func TestPassingFaultHidesNoBlob(t *testing.T) {
	for fault, countsMeanwhile := range map[syscall.Errno]bool{syscall.EIO: false, syscall.EACCES: false, syscall.EMFILE: true} {
		var isFailing atomic.Bool
		s := newStore(t, Config{sys: osHooks{openBlob: func(path string) (*os.File, error) {
			if isFailing.Load() {
				return nil, fault
			}
			return openWithoutAccessTime(path)
		}}})
		b, d := content(10)
		must(t, s.Put(t.Context(), d, -1, bytes.NewReader(b)))
		isFailing.Store(true)
		_, _, err := s.Open(t.Context(), d)
		wantErr(t, err, fault)
		counted := s.Has(d)
		if warning := s.DescribeDamage(); strings.Contains(warning, fault.Error()) == countsMeanwhile {
			t.Errorf("%v: the warning is %q", fault, warning)
		}
		isFailing.Store(false)
		if counted != countsMeanwhile || !s.Has(d) || s.DescribeDamage() != "" {
			t.Errorf("%v: the blob counted: %t, and counts: %t; %s", fault, counted, s.Has(d), s.DescribeDamage())
		}
	}
}

func TestRottingDiskIsScrubbedAndNamed(t *testing.T) {
	for damaged, row := range map[int]struct {
		found   int64
		warning string
	}{1: {1, ""}, 40: {40, "may be failing"}, 61: {maxConsecutiveDamaged, "may be failing"}} {
		cfg := Config{Dir: t.TempDir(), ScrubRate: 1 << 40}
		s := newStore(t, cfg)
		var ds []digest.Digest
		for i := range 61 {
			b, d := content(100 + i)
			must(t, s.Put(t.Context(), d, -1, bytes.NewReader(b)))
			ds = append(ds, d)
		}
		slices.Sort(ds)
		for _, d := range ds[:damaged] {
			s.damage(t, d)
		}
		if err := s.Scrub(t.Context()); (err != nil) != (damaged == len(ds)) || s.Stats().BlobsBad != row.found {
			t.Errorf("%d of %d damaged blobs were found: %v", s.Stats().BlobsBad, damaged, err)
		}
		must(t, s.Close())
		for _, got := range []string{s.DescribeDamage(), newStore(t, cfg).DescribeDamage()} {
			if !strings.Contains(got, row.warning) || (got == "") != (row.warning == "") {
				t.Errorf("with %d damaged blobs, the warning is %q", damaged, got)
			}
		}
	}
}

// The situation of minio/minio#16422.
func TestReadsWaitForNoWrite(t *testing.T) {
	var isFrozen atomic.Bool
	blocked := make(chan struct{}, 10)
	thaw := make(chan struct{})
	s := newStore(t, Config{sys: osHooks{setTimes: func(path string, accessed, modified time.Time) error {
		if isFrozen.Load() {
			blocked <- struct{}{}
			<-thaw
		}
		return os.Chtimes(path, accessed, modified)
	}}})
	defer close(thaw)
	first, locked := content(10)
	second, queued := content(20)
	for d, b := range map[digest.Digest][]byte{locked: first, queued: second} {
		must(t, s.Put(t.Context(), d, -1, bytes.NewReader(b)))
		s.lastUsed(t, d, time.Now().Add(-48*time.Hour))
	}
	isFrozen.Store(true)
	within(t, "reads", func() {
		wantBlob(t, s, locked, first)
		<-blocked // a writer now holds the blob's lock
		wantBlob(t, s, locked, first)
		wantBlob(t, s, queued, second)
		if !s.CanRead(locked) {
			t.Error("the blob seems absent")
		}
	})
	_, used, _ := s.Stat(queued)
	if removed, err := s.Remove(queued, time.Now().Add(-time.Hour)); removed || err != nil || time.Since(used) > time.Hour {
		t.Errorf("eviction does not see the read: removed: %t, last used %v; %v", removed, used, err)
	}
}

func TestOnlyReplacedFilesCountAsDamaged(t *testing.T) {
	for _, row := range []struct {
		fault                 syscall.Errno
		isReplaced, isDamaged bool
	}{{syscall.EACCES, false, false}, {syscall.EACCES, true, false}, {syscall.EIO, false, false}, {syscall.EIO, true, true}} {
		var isFailing atomic.Bool
		s := newStore(t, Config{sys: osHooks{openBlob: func(path string) (*os.File, error) {
			if isFailing.Load() {
				return nil, row.fault
			}
			return openWithoutAccessTime(path)
		}}})
		for i := range minFailingBlobs {
			b, d := content(10 + i)
			must(t, s.Put(t.Context(), d, -1, bytes.NewReader(b)))
			isFailing.Store(true)
			_, _, err := s.Open(t.Context(), d)
			wantErr(t, err, row.fault)
			if row.isReplaced {
				must(t, s.Put(t.Context(), d, -1, bytes.NewReader(b)))
			}
			isFailing.Store(false)
			if !s.Has(d) {
				t.Errorf("%+v: the blob is missing", row)
			}
		}
		if warning := s.DescribeDamage(); (warning != "") != row.isDamaged {
			t.Errorf("%+v: the warning is %q", row, warning)
		}
	}
}
