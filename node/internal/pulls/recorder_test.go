package pulls

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

const day = 24 * time.Hour

var pulledDigest = digest.FromString("image")

// fakeCatalog counts commits. It runs no view, so it gets no pulls, and tests read the backlog instead.
type fakeCatalog struct {
	Catalog
	logTime      time.Time
	err          error
	duringCommit func()
	commits      int
	isIncomplete bool
}

func (c *fakeCatalog) LogTime() time.Time                           { return c.logTime }
func (c *fakeCatalog) ViewTags(func(*metadata.TagView) error) error { return nil }

func (c *fakeCatalog) RecordPulls(_ context.Context, _ []metadata.Pull, isIncomplete bool) error {
	if c.duringCommit != nil {
		c.duringCommit()
	}
	if c.err == nil {
		c.commits++
		c.isIncomplete = isIncomplete
	}
	return c.err
}

type fixture struct {
	*Recorder
	catalog fakeCatalog
	now     time.Time
}

func newFixture(t testing.TB) *fixture {
	f := &fixture{now: time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)}
	f.Recorder = Open(Config{
		Catalog: &f.catalog, File: filepath.Join(t.TempDir(), "pulls.json"),
		Day: day, Now: func() time.Time { return f.now }, Log: slog.New(slog.DiscardHandler),
	})
	return f
}

func (f *fixture) wantBacklog(t *testing.T, want int) []metadata.Pull {
	t.Helper()
	b, _ := f.readBacklog()
	if len(b.Pulls) != want {
		t.Fatalf("%d pulls wait, want %d", len(b.Pulls), want)
	}
	return b.Pulls
}

func (f *fixture) mustFlush(t *testing.T) {
	t.Helper()
	if err := f.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func TestNotesOnceADay(t *testing.T) {
	f := newFixture(t)
	for range 2 {
		f.Note("app", pulledDigest)
		f.wantBacklog(t, 1)
		f.mustFlush(t)
		f.now = f.now.Add(day / 4)
		f.Note("app", pulledDigest)
		f.wantBacklog(t, 0)
		f.mustFlush(t)
		f.now = f.now.Add(day * 3 / 4)
	}
	if f.catalog.commits != 2 {
		t.Errorf("%d commits in two days", f.catalog.commits)
	}
}

func TestRepeatedPullNeitherAllocatesNorLocks(t *testing.T) {
	f := newFixture(t)
	f.Note("app", pulledDigest)
	f.mu.Lock()
	defer f.mu.Unlock()
	repo := fmt.Sprint("a", "pp") // not a constant, as in a request
	if n := testing.AllocsPerRun(100, func() { f.Note(repo, pulledDigest) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

func TestSlowClockDoesNotAgeAPull(t *testing.T) {
	f := newFixture(t)
	f.catalog.logTime = f.now.Add(100 * day)
	f.Note("app", pulledDigest)
	if at := f.wantBacklog(t, 1)[0].At; !at.Equal(f.catalog.logTime) {
		t.Errorf("pulled at %v", at)
	}
}

func TestPullDuringCommitWaitsForTheNext(t *testing.T) {
	f := newFixture(t)
	f.Note("app", pulledDigest)
	f.catalog.duringCommit = func() { f.Note("other", pulledDigest) }
	f.mustFlush(t)
	if repo := f.wantBacklog(t, 1)[0].Repo; repo != "other" || f.isIncomplete {
		t.Errorf("%s waits, and pulls count as lost: %t; want other, and no loss", repo, f.isIncomplete)
	}

	f.Note("app", pulledDigest)
	f.wantBacklog(t, 1)
}

func TestFlushThatCannotWaitForAnotherFails(t *testing.T) {
	f := newFixture(t)
	f.Note("app", pulledDigest)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	var err error
	f.catalog.duringCommit = func() { err = f.Flush(ended) }

	f.mustFlush(t)

	if !errors.Is(err, context.Canceled) {
		t.Errorf("a second flush without a caller gives %v, want %v", err, context.Canceled)
	}
}

func TestFullBacklogTakesALaterPullOfItsImages(t *testing.T) {
	f := newFixture(t)
	for i := range maxImages {
		f.pending[oci.ImageID{Repository: strconv.Itoa(i), Digest: pulledDigest}] = f.now.Add(-day)
	}

	f.Note("0", pulledDigest)

	if at := f.pending[oci.ImageID{Repository: "0", Digest: pulledDigest}]; !at.Equal(f.now) || f.isIncomplete {
		t.Errorf("the image waits with a pull at %v, and pulls count as lost: %t; want %v, and no loss", at, f.isIncomplete, f.now)
	}
}

func TestBacklogIsSavedOnceTheDiskAllowsIt(t *testing.T) {
	f := newFixture(t)
	f.cfg.Now = nil
	f.Recorder = Open(f.cfg)
	f.Note("app", pulledDigest)
	file := f.cfg.File
	f.cfg.File = filepath.Join(file, "absent", "pulls.json")
	f.Close()

	f.cfg.File = file
	f.Close()
	if got := len(Open(f.cfg).pending); got != 1 {
		t.Errorf("a restart finds %d pulls, want 1", got)
	}

	f.mustFlush(t)
	if got := len(Open(f.cfg).pending); got != 0 {
		t.Errorf("after the commit, a restart finds %d pulls, want none", got)
	}
}

func TestBacklogOutlastsACrash(t *testing.T) {
	f := newFixture(t)
	f.catalog.err = errors.New("no leader")
	f.Note("app", pulledDigest)
	if err := f.Flush(t.Context()); !errors.Is(err, f.catalog.err) {
		t.Fatal(err)
	}
	f.Recorder, f.catalog.err = Open(f.cfg), nil
	if got, want := f.wantBacklog(t, 1)[0], (metadata.Pull{Repo: "app", Digest: pulledDigest, At: f.now}); got != want {
		t.Errorf("after the crash %+v waits, want %+v", got, want)
	}
	f.mustFlush(t)
	if _, err := os.Stat(f.cfg.File); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the file is left: %v", err)
	}
}

func TestUnknownPullsCountForAllImages(t *testing.T) {
	for name, lose := range map[string]func(*testing.T, *fixture){
		"too many": func(t *testing.T, f *fixture) {
			for i := range maxImages + 1 {
				f.Note(fmt.Sprint("app", i), pulledDigest)
			}
			f.wantBacklog(t, maxImages)
			if n := f.noted.Load().count; n != 1 {
				t.Errorf("%d images are remembered after the limit", n)
			}
		},
		"damaged file": func(t *testing.T, f *fixture) {
			if err := os.WriteFile(f.cfg.File, []byte(`{"pulls":[`), 0o600); err != nil {
				t.Fatal(err)
			}
			f.Recorder = Open(f.cfg)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			lose(t, f)
			f.mustFlush(t)
			f.mustFlush(t)
			if !f.catalog.isIncomplete || f.catalog.commits != 1 {
				t.Errorf("%+v", f.catalog)
			}
		})
	}
}

func BenchmarkRepeatedPull(b *testing.B) {
	f := newFixture(b)
	f.Note("library/app", pulledDigest)
	b.ReportAllocs()
	b.RunParallel(func(pb *testing.PB) {
		for pb.Next() {
			f.Note("library/app", pulledDigest)
		}
	})
}

// JSON has no year after 9999.
func TestBacklogThatCannotBeEncodedLeavesTheSavedOne(t *testing.T) {
	f := newFixture(t)
	f.Note("app", pulledDigest)
	f.Close()

	f.now = f.now.AddDate(10_000, 0, 0)
	f.Note("other", pulledDigest)
	f.Close()

	f.Recorder = Open(f.cfg)
	f.wantBacklog(t, 1)
}
