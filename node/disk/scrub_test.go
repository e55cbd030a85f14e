package disk

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
)

// fast is a rate that no test waits for.
const fast = 1 << 40

// damage makes the stored file of d other bytes than it was.
func (s *Store) damage(t testing.TB, d digest.Digest) {
	t.Helper()
	path, err := s.blobPath(d)
	if err != nil {
		t.Fatal(err)
	}
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	b := make([]byte, 1)
	if _, err := f.ReadAt(b, 0); err != nil {
		t.Fatal(err)
	}
	b[0] ^= 0x10
	if _, err := f.WriteAt(b, 0); err != nil {
		t.Fatal(err)
	}
}

// badDisk cannot read some files, or reads others than there are.
type badDisk struct {
	fault func(d digest.Digest) error // errFlip: other bytes
	read  []digest.Digest             // what was read, in order
}

var (
	errSector = errors.New("input/output error")
	errFlip   = errors.New("flip a bit")
)

func (m *badDisk) reader(f *os.File) io.Reader {
	d := digest.NewDigestFromEncoded(digest.SHA256, filepath.Base(f.Name()))
	m.read = append(m.read, d)
	if m.fault == nil {
		return f
	}
	switch err := m.fault(d); {
	case errors.Is(err, errFlip):
		return io.MultiReader(strings.NewReader("x"), f)
	case err != nil:
		return errReader{err}
	}
	return f
}

// scrubbed opens a Store of n blobs of sha256 on the disk m, which it returns in order.
func scrubbed(t *testing.T, m *badDisk, n int, bad func(digest.Digest)) (*Store, []digest.Digest) {
	t.Helper()
	s := newStore(t, Config{ScrubRate: fast, Bad: bad, sys: osHooks{wrapReader: m.reader}})
	var all []digest.Digest
	for i := range n {
		b, d := content(100 + i)
		must(t, s.Put(t.Context(), d, -1, bytes.NewReader(b)))
		all = append(all, d)
	}
	slices.Sort(all)
	return s, all
}

// Whatever happened to a stored file: it is found, put away, reported, counted,
// and can be had again.
func TestScrubFindsDamage(t *testing.T) {
	if testing.Short() {
		t.Skip("writes many files")
	}
	b, d := content(3*scrubReadSize + 5)
	other, otherDigest := content(1000)
	for _, tt := range []struct {
		name   string
		damage func(t *testing.T, s *Store, path string)
	}{
		{"a flipped bit", func(t *testing.T, s *Store, _ string) { s.damage(t, d) }},
		{"cut short", func(t *testing.T, _ *Store, path string) { must(t, os.Truncate(path, 100)) }},
		{"emptied", func(t *testing.T, _ *Store, path string) { must(t, os.Truncate(path, 0)) }},
		{"grown", func(t *testing.T, _ *Store, path string) { must(t, os.Truncate(path, int64(len(b))+1)) }},
		{"another blob", func(t *testing.T, _ *Store, path string) { must(t, os.WriteFile(path, other, 0o600)) }},
	} {
		for _, check := range []bool{false, true} {
			name := tt.name + ", Scrub"
			if check {
				name = tt.name + ", Check"
			}
			t.Run(name, func(t *testing.T) {
				var told []digest.Digest
				var s *Store
				s = newStore(t, Config{ScrubRate: fast, Bad: func(d digest.Digest) {
					told = append(told, d)
					if s.Has(d) {
						t.Error("told before it was gone")
					}
				}})
				must(t, s.Put(t.Context(), d, -1, bytes.NewReader(b)))
				must(t, s.Put(t.Context(), otherDigest, -1, bytes.NewReader(other)))
				path, _ := s.blobPath(d)
				tt.damage(t, s, path)
				damaged, err := os.ReadFile(path)
				must(t, err)
				if check {
					must(t, s.Check(t.Context(), otherDigest))
					wantErr(t, s.Check(t.Context(), d), errCorrupt)
					wantErr(t, s.Check(t.Context(), d), oci.ErrBlobUnknown)
				} else {
					must(t, s.Scrub(t.Context()))
				}
				_, _, err = s.Open(t.Context(), d)
				wantErr(t, err, oci.ErrBlobUnknown)
				if !slices.Equal(told, []digest.Digest{d}) {
					t.Errorf("told %q", told)
				}
				if st := s.Stats(); st.BlobsBad != 1 || st.BlobsUnreadable != 0 || st.Quarantined != 1 || st.BytesScrubbed < 1000 {
					t.Errorf("counted %+v", st)
				}
				kept, err := os.ReadFile(filepath.Join(s.cfg.Dir, "quarantine", "sha256-"+d.Encoded()))
				must(t, err)
				if !bytes.Equal(kept, damaged) {
					t.Error("quarantine keeps other bytes")
				}
				_, err = readFill(t, s, d, bodyOf(b))
				must(t, err)
				must(t, s.Close()) // the fill is over
				must(t, s.Check(t.Context(), d))
				wantBlob(t, s, d, b)
				wantBlob(t, s, otherDigest, other)
			})
		}
	}
}

// What happens to files in a row, by what the disk does: g a good one, w one of
// wrong bytes, u an unreadable one, t one that only the first reading fails.
func TestScrubRound(t *testing.T) {
	row := func(kind string, n int) string { return strings.Repeat(kind, n) }
	for _, tt := range []struct {
		name, files     string
		bad, unreadable int64 // put away
		fails           bool
		again           int // files read by the next round, of a disk that is well again
	}{
		{"all good", row("g", 5), 0, 0, false, 5},
		{"wrong", "gwgwg", 2, 0, false, 3},
		{"unreadable", "gugug", 0, 2, false, 3},
		{"unreadable at the end", "ggguu", 0, 2, false, 3},
		{"transient", "gtgt", 0, 0, false, 4},
		{"nothing can be read", row("u", 20), 0, 0, true, 20},
		{"from some point on nothing can be read", "gg" + row("u", 20), 0, 0, true, 20},
		{"one that was followed by a good one", "ug" + row("u", 20), 0, 1, true, 20},
		{"nearly too many", row("u", maxConsecutiveDamaged-1) + "g" + row("u", maxConsecutiveDamaged-1) + "g", 0, 2 * (maxConsecutiveDamaged - 1), false, 2},
		{"everything is wrong", row("w", 20), maxConsecutiveDamaged, 0, true, 20 - maxConsecutiveDamaged},
		{"wrong and unreadable", "wuwuwuwu" + row("g", 5), 4, 0, true, 4 + 5},
	} {
		t.Run(tt.name, func(t *testing.T) {
			m := &badDisk{}
			s, all := scrubbed(t, m, len(tt.files), nil)
			tries := map[digest.Digest]int{}
			m.fault = func(d digest.Digest) error {
				tries[d]++
				switch kind := tt.files[slices.Index(all, d)]; {
				case kind == 'w', kind == 't' && tries[d] == 1:
					return errFlip
				case kind == 'u':
					return errSector
				}
				return nil
			}
			err := s.Scrub(t.Context())
			if (err != nil) != tt.fails {
				t.Errorf("err = %v", err)
			}
			if st := s.Stats(); st.BlobsBad != tt.bad || st.BlobsUnreadable != tt.unreadable || st.Quarantined != tt.bad+tt.unreadable {
				t.Errorf("%d bad, %d unreadable, %d quarantined", st.BlobsBad, st.BlobsUnreadable, st.Quarantined)
			}
			if left := len(walked(t, s, "")); left != len(all)-int(tt.bad+tt.unreadable) {
				t.Errorf("%d blobs left", left)
			}
			if err := s.Full(); err != nil {
				t.Errorf("writes refused: %v", err)
			}
			m.fault, m.read = nil, nil
			must(t, s.Scrub(t.Context()))
			if len(m.read) != tt.again {
				t.Errorf("the next round read %d files, want %d", len(m.read), tt.again)
			}
		})
	}
}

// A round that is cut off goes on where it was, in another process too.
func TestScrubGoesOn(t *testing.T) {
	for _, tt := range []struct {
		name   string
		meddle func(t *testing.T, s *Store)
		from   int // file that the next round begins with
	}{
		{"untouched", func(*testing.T, *Store) {}, 4},
		{"cursor gone", func(t *testing.T, s *Store) { must(t, os.Remove(s.cursorPath())) }, 0},
		{"cursor broken", func(t *testing.T, s *Store) { must(t, os.WriteFile(s.cursorPath(), []byte("sha256:../x"), 0o600)) }, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			m := &badDisk{}
			s, all := scrubbed(t, m, 10, nil)
			ctx, cancel := context.WithCancel(t.Context())
			m.fault = func(digest.Digest) error {
				if len(m.read) == 4 {
					cancel() // the fourth is read all the same, the fifth is not
				}
				return nil
			}
			wantErr(t, s.Scrub(ctx), context.Canceled)
			must(t, s.Close())
			tt.meddle(t, s)
			again := &badDisk{}
			next := newStore(t, Config{Dir: s.cfg.Dir, ScrubRate: fast, sys: osHooks{wrapReader: again.reader}})
			must(t, next.Scrub(t.Context()))
			if !slices.Equal(again.read, all[tt.from:]) {
				t.Errorf("read %d files, want %d", len(again.read), len(all)-tt.from)
			}
			again.read = nil
			must(t, next.Scrub(t.Context()))
			if !slices.Equal(again.read, all) {
				t.Errorf("a new round read %d files", len(again.read))
			}
		})
	}
}

// A long round notes how far it is, for a process that is killed.
func TestScrubNotesItsWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &badDisk{}
		s, all := scrubbed(t, m, 3, nil)
		m.fault = func(d digest.Digest) error {
			<-time.After(cursorSaveInterval)
			if i := slices.Index(all, d); i > 0 && s.loadScrubCursor() != all[i-1] {
				t.Errorf("at file %d the cursor says %q", i, s.loadScrubCursor())
			}
			return nil
		}
		must(t, s.Scrub(t.Context()))
		if s.loadScrubCursor() != "" {
			t.Error("a cursor is left of a whole round")
		}
	})
}

// The rate holds, and a small file costs a quarter of a piece of a large one.
func TestScrubRate(t *testing.T) {
	for _, tt := range []struct {
		name   string
		sizes  []int
		pieces int
	}{
		{"small files", []int{1, 2, 3, 4, 5, 6, 7, 8, 9}, 3},
		{"a large file", []int{4*scrubReadSize + 1}, 5},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newStore(t, Config{ScrubRate: scrubReadSize})
				for _, size := range tt.sizes {
					b, d := content(size)
					must(t, s.Put(t.Context(), d, -1, bytes.NewReader(b)))
				}
				began := time.Now()
				must(t, s.Scrub(t.Context()))
				if took, want := time.Since(began), time.Duration(tt.pieces-1)*time.Second; took != want {
					t.Errorf("took %v, want %v: the first piece is free", took, want)
				}
				began = time.Now()
				for d := range s.listDigests("") {
					must(t, s.Check(t.Context(), d))
				}
				if took := time.Since(began); took != 0 {
					t.Errorf("Check waited %v", took)
				}
			})
		})
	}
}

// At the default rate, the scrub wakes once a second, and then verifies 32 small files.
func TestScrubBursts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, readsAt := time.Now(), map[time.Duration]int{}
		s := newStore(t, Config{sys: osHooks{wrapReader: func(f *os.File) io.Reader {
			readsAt[time.Since(began)]++
			return f
		}}})
		for i := range 70 {
			b, d := content(10 + i)
			must(t, s.Put(t.Context(), d, -1, bytes.NewReader(b)))
		}
		must(t, s.Scrub(t.Context()))
		if want := map[time.Duration]int{0: 32, time.Second: 32, 2 * time.Second: 6}; !maps.Equal(readsAt, want) {
			t.Errorf("reads by time: got %v, want %v", readsAt, want)
		}
	})
}

// Who has no time left to read a file has found no fault in it.
func TestScrubOutOfTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore(t, Config{ScrubRate: 1})
		for i := range 2 * maxConsecutiveDamaged {
			b, d := content(10 + i)
			must(t, s.Put(t.Context(), d, -1, bytes.NewReader(b)))
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := s.Scrub(ctx); err == nil {
			t.Error("a round at one byte per second within a minute")
		}
		if left := len(walked(t, s, "")); left != 2*maxConsecutiveDamaged {
			t.Errorf("%d blobs left", left)
		}
	})
}

// While a damaged file is read a good copy takes its place, or it is removed:
// neither that copy nor the next is condemned for it.
func TestScrubRaces(t *testing.T) {
	b, d := content(1000)
	for _, tt := range []struct {
		name      string
		meanwhile func(t *testing.T, s *Store)
		held      bool
	}{
		{"stored anew", func(t *testing.T, s *Store) { must(t, s.Put(t.Context(), d, -1, bytes.NewReader(b))) }, true},
		{"removed", func(t *testing.T, s *Store) {
			removed, err := s.Remove(d, time.Now().Add(time.Hour))
			must(t, err)
			if !removed {
				t.Error("not removed")
			}
		}, false},
		{"removed and stored anew", func(t *testing.T, s *Store) {
			_, err := s.Remove(d, time.Now().Add(time.Hour))
			must(t, err)
			must(t, s.Put(t.Context(), d, -1, bytes.NewReader(b)))
		}, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			m := &badDisk{}
			s := newStore(t, Config{ScrubRate: fast, sys: osHooks{wrapReader: m.reader}})
			must(t, s.Put(t.Context(), d, -1, bytes.NewReader(b)))
			s.damage(t, d)
			m.fault = func(digest.Digest) error {
				if len(m.read) == 2 { // the second reading, of the file that is open
					tt.meanwhile(t, s)
				}
				return nil
			}
			must(t, s.Scrub(t.Context()))
			if st := s.Stats(); st.BlobsBad != 0 || st.Quarantined != 0 || s.Has(d) != tt.held {
				t.Errorf("%d bad, %d quarantined, held: %v", st.BlobsBad, st.Quarantined, s.Has(d))
			}
			if tt.held {
				wantBlob(t, s, d, b)
			}
		})
	}
}

// Whatever else goes on, no good file is found bad, and nothing is left behind.
func TestScrubAmongOthers(t *testing.T) {
	if testing.Short() {
		t.Skip("writes many files")
	}
	s := newStore(t, Config{ScrubRate: fast})
	const blobs = 8
	var others, scrubs sync.WaitGroup
	over := make(chan struct{})
	scrubs.Go(func() {
		for {
			select {
			case <-over:
				return
			default:
				if err := s.Scrub(t.Context()); err != nil {
					t.Error(err)
					return
				}
			}
		}
	})
	for i := range blobs {
		b, d := content(1000 + i)
		for _, do := range []func() error{
			func() error { return s.Put(t.Context(), d, -1, bytes.NewReader(b)) },
			func() error { _, err := readFill(t, s, d, bodyOf(b)); return err },
			func() error { _, err := s.Remove(d, time.Now().Add(time.Hour)); return err },
			func() error { s.Touch(d); return nil },
		} {
			others.Go(func() {
				for range 50 {
					if err := do(); err != nil {
						t.Error(err)
					}
				}
			})
		}
	}
	others.Wait()
	close(over)
	scrubs.Wait()
	must(t, s.Close())
	if st := s.Stats(); st.BlobsBad != 0 || st.BlobsUnreadable != 0 {
		t.Errorf("%d bad, %d unreadable", st.BlobsBad, st.BlobsUnreadable)
	}
	wantFiles(t, s, len(walked(t, s, "")))
}

// What the disk cannot read for a client is checked, so that the next one gets
// another copy; but a disk that can read nothing is not emptied.
func TestUnreadableForClients(t *testing.T) {
	b, d := content(100_000)
	other, otherDigest := content(1000)
	half := int64(len(b) / 2)
	for _, tt := range []struct {
		name string
		read func(t *testing.T, r io.ReadSeekCloser) error
	}{
		{"read", func(_ *testing.T, r io.ReadSeekCloser) error {
			_, err := io.Copy(io.Discard, r)
			return err
		}},
		{"sent by the kernel", func(t *testing.T, r io.ReadSeekCloser) error {
			if _, err := io.CopyN(sink(t), r, half); err != nil {
				return err
			}
			if !r.(*blobReader).usedSendfile.Load() {
				t.Error("went through this process")
			}
			return errSector // as sendfile says
		}},
	} {
		for _, all := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, nothing can be read: %v", tt.name, all), func(t *testing.T) {
				var failing atomic.Bool
				told := make(chan digest.Digest, 1)
				checked := &logged{line: make(chan string, 100)}
				s := newStore(t, Config{
					Bad: func(d digest.Digest) { told <- d },
					Log: slog.New(slog.NewTextHandler(checked, nil)),
					sys: osHooks{wrapReader: func(f *os.File) io.Reader {
						if failing.Load() && (all || filepath.Base(f.Name()) == d.Encoded()) {
							return errReader{errSector}
						}
						return f
					}},
				})
				must(t, s.Put(t.Context(), d, -1, bytes.NewReader(b)))
				must(t, s.Put(t.Context(), otherDigest, -1, bytes.NewReader(other)))
				for i := range maxConsecutiveDamaged {
					b, d := content(10 + i)
					must(t, s.Put(t.Context(), d, -1, bytes.NewReader(b)))
				}
				failing.Store(true)
				r, _, err := s.Open(t.Context(), d)
				must(t, err)
				wantErr(t, tt.read(t, r), errSector)
				must(t, r.Close())
				if all {
					for !strings.Contains(<-checked.line, "may be failing") {
					}
					if len(told) > 0 || !s.Has(d) {
						t.Error("a blob was taken out of service")
					}
					return
				}
				if got := <-told; got != d {
					t.Errorf("%s went, want %s", got, d)
				}
				_, _, err = s.Open(t.Context(), d)
				wantErr(t, err, oci.ErrBlobUnknown)
				wantBlob(t, s, otherDigest, other)
			})
		}
	}
}

// logged gives each line of a log to the test.
type logged struct{ line chan string }

func (l *logged) Write(p []byte) (int, error) {
	l.line <- string(p)
	return len(p), nil
}

// sink is a TCP connection whose other end takes everything.
func sink(t *testing.T) net.Conn {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer ln.Close()
	conn, err := net.Dial("tcp", ln.Addr().String())
	must(t, err)
	other, err := ln.Accept()
	must(t, err)
	var taking sync.WaitGroup
	taking.Go(func() { _, _ = io.Copy(io.Discard, other) })
	t.Cleanup(func() {
		_ = conn.Close()
		taking.Wait()
		_ = other.Close()
	})
	return conn
}

// A backup that waits for the check of a large blob on a slow disk does not time out.
func TestCheckReportsProgress(t *testing.T) {
	const readTime = 40 * time.Second
	synctest.Test(t, func(t *testing.T) {
		slow := &badDisk{fault: func(digest.Digest) error { time.Sleep(readTime); return nil }}
		s := newStore(t, Config{sys: osHooks{wrapReader: slow.reader}})
		b, d := content(2*scrubReadSize + 1)
		must(t, s.Put(t.Context(), d, -1, bytes.NewReader(b)))
		w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil)
		r.Header.Set(progress.RequestHeader, "1")
		_, r, finish := progress.Serve(w, r)
		err := s.Check(r.Context(), d)
		finish(false)
		if reports := strings.Count(w.Body.String(), `"progress"`); err != nil || reports < 2 {
			t.Errorf("%d reports during three reads: %v", reports, err)
		}
	})
}

func TestOnlyUnreadableBlobsCountAgainstTheDisk(t *testing.T) {
	s := newStore(t, Config{sys: osHooks{wrapReader: func(*os.File) io.Reader { return errReader{syscall.EIO} }}})
	b, d := content(10)
	c := s.newScrubber(1 << 30)
	for range maxConsecutiveDamaged { // a garbage collection has removed what the scrub listed
		must(t, c.scrubBlob(t.Context(), d))
	}
	must(t, s.Put(t.Context(), d, -1, bytes.NewReader(b)))
	must(t, c.scrubBlob(t.Context(), d))
	if n := s.damageLog.countRecent(); n != 1 {
		t.Errorf("%d files count as damaged", n)
	}
	wantFiles(t, s, 1)
}

func TestScrubStopsAtALaterRunOfDamage(t *testing.T) {
	s := newStore(t, Config{})
	b, intact := content(100)
	must(t, s.Put(t.Context(), intact, -1, bytes.NewReader(b)))
	c := s.newScrubber(1 << 30)
	scrubDamaged := func() (err error) {
		for i := range maxConsecutiveDamaged {
			b, d := content(i + 1)
			path, _ := s.blobPath(d)
			must(t, errors.Join(err, s.Put(t.Context(), d, -1, bytes.NewReader(b)), os.Truncate(path, 0)))
			err = c.scrubBlob(t.Context(), d)
		}
		return err
	}
	must(t, scrubDamaged())
	s.forget(t, intact)
	wantErr(t, scrubDamaged(), errAllDamaged)
}

func TestSearchForAnIntactFileIsBounded(t *testing.T) {
	runFakeDisk(t, "and passes over files that prove nothing", Config{}, func(t *testing.T, d *fakeDisk) {
		var ds []digest.Digest
		for size := range maxControlFiles + 1 {
			b, blob := content(size)
			must(t, d.Put(t.Context(), blob, -1, bytes.NewReader(b)))
			ds = append(ds, blob)
		}
		slices.Sort(ds)
		empty := digest.FromString("")
		last, err := d.blobPath(ds[maxControlFiles])
		must(t, err)
		d.sys.openBlob = func(path string) (*os.File, error) {
			if path != last && filepath.Base(path) != empty.Encoded() {
				return nil, syscall.EMFILE
			}
			return os.Open(path)
		}
		c := d.newScrubber(1 << 30)

		if c.hasIntactFile(t.Context()) {
			t.Error("an empty blob, or one beyond the limit, counts as intact; want neither")
		}
		d.forget(t, empty)
		if !c.hasIntactFile(t.Context()) {
			t.Error("the last blob within the limit is not found, want it to count")
		}
		must(t, d.Check(t.Context(), ds[maxControlFiles]))
		wantNoOpenFiles(t, d.Store)
	})
}

func TestInterruptedCheckLeavesItsBlobAlone(t *testing.T) {
	runFakeDisk(t, "before its first read", Config{}, func(t *testing.T, d *fakeDisk) {
		b, blob := content(10)
		must(t, d.Put(t.Context(), blob, -1, bytes.NewReader(b)))
		ctx, cancel := context.WithCancel(t.Context())
		cancel()

		wantErr(t, d.Check(ctx, blob), context.Canceled)
		wantBlob(t, d.Store, blob, b)
	})
}

func TestOneUnreadableFileAmongDamagedOnesStopsTheScrub(t *testing.T) {
	runFakeDisk(t, "although another is intact", Config{}, func(t *testing.T, d *fakeDisk) {
		b, intact := content(1)
		must(t, d.Put(t.Context(), intact, -1, bytes.NewReader(b)))
		c := d.newScrubber(1 << 30)
		if !c.hasIntactFile(t.Context()) {
			t.Error("a blob of one byte does not count as intact")
		}
		b, unreadable := content(2)
		must(t, d.Put(t.Context(), unreadable, -1, bytes.NewReader(b)))
		d.sys.wrapReader = func(f *os.File) io.Reader {
			if filepath.Base(f.Name()) == unreadable.Encoded() {
				return errReader{syscall.EIO}
			}
			return f
		}
		c.consecutiveDamaged = maxConsecutiveDamaged - 1

		wantErr(t, c.scrubBlob(t.Context(), unreadable), errAllDamaged)
		if _, isLogged := d.damageLog.byDigest[unreadable]; !isLogged {
			t.Error("the unreadable blob is not logged as damaged")
		}
	})
}
