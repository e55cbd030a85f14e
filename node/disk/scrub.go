package disk

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/time/rate"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
)

const (
	// maxConsecutiveDamaged is the number of damaged files in a row after which a scrub looks for an intact
	// one among maxControlFiles. If there is none, the disk or the memory fails as a whole, and quarantining
	// every file would not help.
	maxConsecutiveDamaged = 8
	maxControlFiles       = 64
	// cursorSaveInterval is how often a scrub saves its position. A machine that loses power
	// repeats at most this much.
	cursorSaveInterval = 15 * time.Second
	// scrubReadSize is how many bytes the scrub reads at once.
	scrubReadSize = 1 << 20
	// maxScrubBurst is the most bytes that the scrub reads between two waits for its rate. It waits about
	// once a second, because waking an idle process costs more CPU than verifying several small files.
	maxScrubBurst = 8 << 20
	// minReadCharge is the least that a read counts against the scrub rate, in bytes, because even a
	// small file costs a seek. The default rate then allows 32 files a second.
	minReadCharge = scrubReadSize / 4
)

var (
	errCorrupt     = errors.New("the stored bytes have another digest")
	errAllDamaged  = errors.New("the disk or the memory of this machine may be failing")
	errInterrupted = errors.New("reading ended early")
)

// Check verifies the stored blob d against its digest now. A corrupt or unreadable blob is
// quarantined, and the error says so. The error is ErrBlobUnknown if d is not stored.
func (s *Store) Check(ctx context.Context, d digest.Digest) error {
	c := s.newScrubber(rate.Inf)
	if err := c.verifyBlob(ctx, d, true); err != nil {
		return fmt.Errorf("check blob: %w", err)
	}
	return nil
}

// Scrub verifies every blob once, reading at most ScrubRate, and quarantines the damaged ones. An
// interrupted scrub resumes where it stopped, even after a restart. Calls must not overlap.
//
// A file with the wrong digest is quarantined at once. A read error may mean that the whole disk is
// failing, so an unreadable file is quarantined only after the next good file has been read. After
// maxConsecutiveDamaged files in a row, Scrub goes on only if all were readable and it finds an
// intact file. Otherwise it returns an error and leaves the unreadable ones in place.
func (s *Store) Scrub(ctx context.Context) error {
	c := s.newScrubber(rate.Limit(s.cfg.ScrubRate))
	c.cursor = s.loadScrubCursor()
	c.cursorSavedAt = time.Now()
	err := c.scrubAll(ctx)
	if err == nil {
		c.cursor = ""
	}
	s.damageLog.isScrubAborted.Store(errors.Is(err, errAllDamaged))
	s.saveScrubCursor(c.cursor)
	if err != nil {
		return fmt.Errorf("scrub: %w", err)
	}
	return nil
}

// scrubber holds the state of one Scrub or Check.
type scrubber struct {
	store   *Store
	limiter *rate.Limiter
	buf     []byte
	credit  int // bytes that the limiter has granted and no read has used yet

	cursor             digest.Digest   // all blobs up to this digest have been handled
	cursorSavedAt      time.Time       // when cursor was last saved
	consecutiveDamaged int             // number of damaged files since the last good one
	unreadable         []digest.Digest // unreadable files since the last good one; not quarantined yet
}

func (s *Store) newScrubber(limit rate.Limit) *scrubber {
	burst := int(min(max(limit, scrubReadSize), maxScrubBurst))
	return &scrubber{store: s, limiter: rate.NewLimiter(limit, burst), buf: make([]byte, scrubReadSize)}
}

func (c *scrubber) scrubAll(ctx context.Context) error {
	for d, err := range c.store.listDigests(c.cursor) {
		if err != nil {
			return err
		}
		if err := c.scrubBlob(ctx, d); err != nil {
			return err
		}
		if time.Since(c.cursorSavedAt) >= cursorSaveInterval {
			c.store.saveScrubCursor(c.cursor)
			c.cursorSavedAt = time.Now()
		}
	}
	return c.recheckUnreadable(ctx)
}

// scrubBlob verifies d and advances the cursor. It returns an error only if the scrub must stop.
func (c *scrubber) scrubBlob(ctx context.Context, d digest.Digest) error {
	err := c.verifyBlob(ctx, d, false)
	if abort := c.abortError(err); abort != nil {
		return abort
	}
	switch {
	case err == nil:
		c.consecutiveDamaged = 0
		if err := c.recheckUnreadable(ctx); err != nil {
			return err
		}
	case errors.Is(err, oci.ErrBlobUnknown): // removed concurrently
	default:
		c.consecutiveDamaged++
		if !errors.Is(err, errCorrupt) {
			c.unreadable = append(c.unreadable, d)
		}
		if c.consecutiveDamaged == maxConsecutiveDamaged {
			if len(c.unreadable) > 0 || !c.hasIntactFile(ctx) {
				return fmt.Errorf("%d files in a row are damaged; %w: %w", c.consecutiveDamaged, errAllDamaged, err)
			}
			c.consecutiveDamaged = 0
		}
	}
	if len(c.unreadable) == 0 {
		c.cursor = d
	}
	return nil
}

// hasIntactFile reports whether one of the first maxControlFiles blobs has bytes, and matches its digest now. It
// quarantines nothing.
func (c *scrubber) hasIntactFile(ctx context.Context) bool {
	left := maxControlFiles
	for d, err := range c.store.listDigests("") {
		if err != nil || left == 0 {
			break
		}
		left--
		f, size, err := c.store.openBlob(d)
		if err != nil {
			continue
		}
		dropPageCache(f)
		err = c.verifyDigest(ctx, f, d)
		_ = f.Close()
		if err == nil && size > 0 {
			return true
		}
	}
	return false
}

// recheckUnreadable reads the files in c.unreadable once more, and quarantines those that fail
// again.
func (c *scrubber) recheckUnreadable(ctx context.Context) error {
	for _, d := range c.unreadable {
		if abort := c.abortError(c.verifyBlob(ctx, d, true)); abort != nil {
			return abort
		}
	}
	c.unreadable = nil
	return nil
}

// abortError returns an error if the scrub must stop after a verification that returned err: it was
// interrupted, or the disk has failed.
func (c *scrubber) abortError(err error) error {
	if errors.Is(err, errInterrupted) {
		return err
	}
	return c.store.checkHealthy()
}

// verifyBlob compares the file of d with its digest. On failure it reads the file again, because memory and
// cables flip bits too. It quarantines a corrupt file, and also an unreadable file if quarantineUnreadable is
// set. A file that cannot be opened is left in place, because it cannot be served either, and the process may
// just be out of descriptors.
func (c *scrubber) verifyBlob(ctx context.Context, d digest.Digest, quarantineUnreadable bool) error {
	f, _, err := c.store.openBlob(d)
	if err != nil {
		return err
	}
	defer f.Close()
	adviseNoReuse(f)
	err = c.verifyDigest(ctx, f, d)
	if err != nil && !errors.Is(err, errInterrupted) {
		dropPageCache(f)
		err = c.verifyDigest(ctx, f, d)
	}
	switch {
	case err == nil || errors.Is(err, errInterrupted):
		return err
	case errors.Is(err, errCorrupt) || quarantineUnreadable:
		moved, cerr := c.store.quarantineBlob(d, f, err)
		if !moved && cerr == nil {
			_, err := c.store.statDurable(d) // d was removed concurrently, or replaced by a verified copy
			return err
		}
		err = errors.Join(err, cerr)
	default:
		c.store.damageLog.add(d, time.Now())
		c.store.log.Warn("stored blob cannot be read", "digest", d, "error", err)
	}
	return oci.ErrUnavailable.Because("the stored copy is damaged").Wrap(err)
}

// verifyDigest hashes f from the start and compares the result with d. It takes a whole burst from
// the rate limiter at a time, so that small files share one wait.
func (c *scrubber) verifyDigest(ctx context.Context, f *os.File, d digest.Digest) error {
	h, err := newHash(d.Algorithm())
	if err != nil {
		return err
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return err
	}
	for {
		err := ctx.Err()
		if err == nil && c.credit <= 0 {
			err = c.limiter.WaitN(ctx, c.limiter.Burst())
			c.credit += c.limiter.Burst()
		}
		if err != nil {
			return fmt.Errorf("%w: %w", errInterrupted, err)
		}
		n, err := io.ReadFull(c.store.sys.wrapReader(f), c.buf)
		progress.Advance(ctx) // a backup or an export may be waiting, and has nothing to send meanwhile
		c.credit -= max(n, minReadCharge)
		_, _ = h.Write(c.buf[:n])
		c.store.stats.update(func(s *Stats) { s.BytesScrubbed += int64(n) })
		if err == io.EOF || err == io.ErrUnexpectedEOF {
			break
		}
		if err != nil {
			return err
		}
	}
	if digest.NewDigest(d.Algorithm(), h) != d {
		return errCorrupt
	}
	return nil
}

func (s *Store) cursorPath() string { return s.cfg.Dir + string(os.PathSeparator) + "scrub.cursor" }

// loadScrubCursor returns the position of an interrupted scrub, or "" to start from the beginning. The
// cursor file is not synced; losing it only repeats work.
func (s *Store) loadScrubCursor() digest.Digest {
	b, err := os.ReadFile(s.cursorPath())
	if err != nil {
		return ""
	}
	d := digest.Digest(strings.TrimSpace(string(b)))
	if _, err := s.blobPath(d); err != nil {
		return ""
	}
	return d
}

func (s *Store) saveScrubCursor(d digest.Digest) {
	if d == "" {
		_ = os.Remove(s.cursorPath())
		return
	}
	if err := os.WriteFile(s.cursorPath(), []byte(d+"\n"), 0o600); ignoreReadOnly(err) != nil {
		s.log.Warn("cannot note how far the scrub is", "error", err)
	}
}
