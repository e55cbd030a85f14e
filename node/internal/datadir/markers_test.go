package datadir

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/internal/test/disktrace"
	"github.com/flotilla-registry/flotilla/metadata"
)

// newMemberDir returns the directory of a member that has metadata.
func newMemberDir(t *testing.T) *Dir {
	f := &Dir{Root: t.TempDir(), state: State{Cluster: "mesh"}}
	requireSuccess(t, os.MkdirAll(f.Path("raft/raft"), 0o700))
	return f
}

func requireSuccess(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestLimitOfEarlierReleaseSurvivesDeletion(t *testing.T) {
	f := newMemberDir(t)
	requireSuccess(t, os.WriteFile(f.Path(limitedFile), nil, 0o600))
	f.SyncCopies(slog.New(slog.DiscardHandler))
	requireSuccess(t, os.Remove(f.Path(limitedFile)))
	if limit, err := f.ChooseCapacity(0, 100); limit != 100 || err != nil {
		t.Errorf("the limit is %d, %v", limit, err)
	}
}

func TestLostChangesWarningSurvivesDamage(t *testing.T) {
	const line = "confirmed pushes may be lost: its old metadata is in raft.aside-1"
	const next = "confirmed pushes may be lost: its old metadata is in raft.aside-2"
	for name, row := range map[string]struct {
		age           time.Duration
		content, want string
	}{
		"a flipped bit":                 {0, "b" + line[1:], line},
		"zeros":                         {0, "\x00\x00" + line[2:], line},
		"truncated":                     {0, line[:len(line)-1], line},
		"damaged after it expired":      {2 * lostChangesTTL, "", ""},
		"renewed by an earlier release": {2 * lostChangesTTL, next, next},
	} {
		f := newMemberDir(t)
		requireSuccess(t, durable.WriteWithCopy(f.Path(lostChangesFile), []byte(line)))
		requireSuccess(t, os.Chtimes(f.Path(lostChangesFile+".copy"), time.Time{}, time.Now().Add(-row.age)))
		requireSuccess(t, os.WriteFile(f.Path(lostChangesFile), []byte(row.content), 0o600))
		f.SyncCopies(slog.New(slog.DiscardHandler))
		if got, _ := f.ReadLostChanges(); got != row.want {
			t.Errorf("%s: the warning is %q", name, got)
		}
	}
}

func TestOnlyDeletedFenceIsReported(t *testing.T) {
	const epoch = metadata.Epoch(1 << 32)
	deleteFile := func(f *Dir) error { return os.Remove(f.Path(FenceFile)) }
	for name, row := range map[string]struct {
		lift     func(*Dir) error
		state    State
		warnings int
	}{
		"deleted":                          {deleteFile, State{Cluster: "mesh"}, 1},
		"lifted":                           {(*Dir).Unfence, State{Cluster: "mesh"}, 0},
		"lifted by an earlier release":     {deleteFile, State{Returning: "mesh"}, 0},
		"rejoined with an earlier release": {deleteFile, State{Cluster: "mesh", Epoch: epoch}, 0},
	} {
		f := newMemberDir(t)
		if err := f.Fence(epoch); !errors.Is(err, ErrFenced) {
			t.Fatal(err)
		}
		if err := f.Fence(2 * epoch); !strings.Contains(fmt.Sprint(err), epoch.String()) {
			t.Errorf("%s: a second fence gives %v, want the first to stay", name, err)
		}
		requireSuccess(t, row.lift(f))
		f.state = row.state
		f.SyncCopies(slog.New(slog.DiscardHandler))
		if err := f.checkNotFenced(); err != nil || len(f.RestoredWarnings()) != row.warnings {
			t.Errorf("%s: %v, warnings %q", name, err, f.RestoredWarnings())
		}
	}
}

func TestFileThatCannotBeWrittenIsNotCalledRestored(t *testing.T) {
	f := newMemberDir(t)
	requireSuccess(t, durable.WriteWithCopy(f.Path(recoveriesFile), []byte("[]")))
	requireSuccess(t, os.WriteFile(f.Path(recoveriesFile), []byte("damage"), 0o600))

	requireSuccess(t, disktrace.Fail(t, f.Root, "rename * "+recoveriesFile, syscall.EIO, func() error {
		f.SyncCopies(discard)
		return nil
	}))

	if warnings := f.RestoredWarnings(); len(warnings) > 0 {
		t.Errorf("the warnings are %q, want none that calls the file restored", warnings)
	}
}
