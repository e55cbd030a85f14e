package raftstore

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/test/disktrace"
)

// openLogIn opens the log "raft" in dir, and returns the channel of its fatal errors too.
func openLogIn(t *testing.T, dir string) (*Log, chan error) {
	died := make(chan error, 4)
	must(t, os.MkdirAll(filepath.Join(dir, "raft"), 0o700))
	s, err := OpenLog(filepath.Join(dir, "raft"), hclog.NewNullLogger(), Limits{SegmentSize: 16 << 10}, func(err error) { died <- err })
	must(t, err)
	t.Cleanup(func() { s.Close() })
	return s, died
}

func appendCommands(t *testing.T, s *Log, first, last uint64) {
	for i := first; i <= last; i++ {
		must(t, s.StoreLog(logEntry(i, raft.LogCommand, 1)))
	}
}

// After a power cut the mark may end before the log but never after it, and it has every term that Raft has stored.
func TestMarkIsSyncedBeforeRaftReliesOnIt(t *testing.T) {
	dir := t.TempDir()
	s, _ := openLogIn(t, dir)
	s.Applied = func() uint64 { return 2 }
	store := func(i uint64, typ raft.LogType, suffrages ...raft.ServerSuffrage) func() error {
		var conf raft.Configuration
		for i, suffrage := range suffrages {
			conf.Servers = append(conf.Servers, raft.Server{ID: raft.ServerID(fmt.Sprint("n", i)), Suffrage: suffrage})
		}
		return func() error {
			return s.StoreLog(&raft.Log{Index: i, Term: 1, Type: typ, Data: raft.EncodeConfiguration(conf)})
		}
	}
	for _, step := range []struct {
		name  string
		run   func() error
		want  Mark
		syncs string
	}{
		{"a term", func() error { return s.SetUint64([]byte(TermKey), 3) }, Mark{3, 0, 0, ""}, "mark log"},
		{"the same term", func() error { return s.SetUint64([]byte(TermKey), 3) }, Mark{3, 0, 0, ""}, ""},
		{"a vote in it", func() error { return s.SetUint64([]byte(voteTermKey), 3) }, Mark{3, 0, 0, ""}, "log"},
		{"another vote", func() error { return s.SetUint64([]byte(voteTermKey), 9) }, Mark{3, 0, 0, ""}, "log"},
		{"one voter", store(1, raft.LogConfiguration, raft.Nonvoter, raft.Voter), Mark{3, 1, 0, "n1"}, "log mark"},
		{"a command", store(2, raft.LogCommand), Mark{3, 2, 2, "n1"}, "log"},
		{"two voters", store(3, raft.LogConfiguration, raft.Voter, raft.Voter), Mark{3, 3, 2, ""}, "log mark"},
		{"no voter", store(4, raft.LogConfiguration), Mark{3, 4, 2, ""}, "log"},
		{"an unapplied command", store(5, raft.LogCommand), Mark{3, 5, 5, ""}, "log"},
		{"a compaction", func() error { return s.DeleteRange(1, 2) }, Mark{3, 5, 5, ""}, "log"},
		{"a start in a later term", func() error { return s.RenewMark(4, "n0") }, Mark{4, 5, 5, "n0"}, "mark log"},
		{"a truncated command", func() error { return s.DeleteRange(5, 5) }, Mark{4, 4, 2, "n0"}, "mark log"},
		{"another truncated entry", func() error { return s.DeleteRange(4, 4) }, Mark{4, 3, 2, "n0"}, "mark log"},
		{"a start in an earlier term", func() error { return s.RenewMark(1, "n0") }, Mark{4, 3, 2, "n0"}, ""},
		{"the voter of a snapshot", func() error { return s.MarkSoleVoter("n2") }, Mark{4, 3, 2, "n2"}, "mark"},
	} {
		var syncs []string
		for _, call := range disktrace.Record(t, dir, step.run) {
			if call == "sync raft.mark" {
				syncs = append(syncs, "mark")
			} else {
				syncs = append(syncs, "log")
			}
		}
		got, isWhole := ReadMark(filepath.Join(dir, "raft"))
		if !isWhole || got != step.want || strings.Join(slices.Compact(syncs), " ") != step.syncs {
			t.Errorf("%s: mark %+v after syncs of %q, want %+v after %q", step.name, got, syncs, step.want, step.syncs)
		}
	}
}

func TestOnlyAWholeMarkOutlastsARestart(t *testing.T) {
	mark := Mark{Term: 1<<63 + 1, LastIndex: 1<<62 + 2, LastCommand: 1<<61 + 3, SoleVoter: "a"}
	whole := string(mark.encode())
	for content, want := range map[string]Mark{whole: mark, whole[:markSize-1]: {}, "x" + whole[1:]: {}} {
		dir := t.TempDir()
		must(t, os.WriteFile(filepath.Join(dir, "raft.mark"), []byte(content), 0o600))
		s, _ := openLogIn(t, dir)
		if got, isWhole := ReadMark(filepath.Join(dir, "raft")); got != want || isWhole != (content == whole) || s.mark.mark != want {
			t.Errorf("%+v on disk and %+v in memory, want %+v", got, s.mark.mark, want)
		}
	}
}

func TestEntriesStayIfTheMarkCannotBeLowered(t *testing.T) {
	dir := t.TempDir()
	s, died := openLogIn(t, dir)
	appendCommands(t, s, 1, 3)
	if len(died) > 0 {
		t.Fatal(<-died)
	}
	err := disktrace.Fail(t, dir, "sync raft.mark", syscall.ENOSPC, func() error { return s.DeleteRange(3, 3) })
	if last, _ := s.LastIndex(); err == nil || last != 3 || len(died) == 0 {
		t.Errorf("%v; the log ends at %d; %d fatal errors", err, last, len(died))
	}
	must(t, s.mark.file.Close())
	s.mark.file, err = os.Open(filepath.Join(dir, "raft.mark")) // writes fail, and syncs succeed
	must(t, err)
	if s.StoreLog(logEntry(4, raft.LogCommand, 1)) == nil || s.RenewMark(9, "") == nil {
		t.Error("a change succeeds without its mark")
	}
}

func TestUnreadableMarkIsReplaced(t *testing.T) {
	dir := t.TempDir()
	must(t, os.Symlink("raft.mark", filepath.Join(dir, "raft.mark")))
	s, _ := openLogIn(t, dir)
	must(t, s.RenewMark(2, "a"))
	if got, _ := ReadMark(filepath.Join(dir, "raft")); got != (Mark{Term: 2, SoleVoter: "a"}) {
		t.Errorf("the mark is %+v", got)
	}
}

func TestMarkIsSyncedWhenAnyNumberFalls(t *testing.T) {
	dir := t.TempDir()
	f, err := openMarkFile(filepath.Join(dir, "raft"))
	must(t, err)
	set := func(to Mark) func() error {
		return func() error { return f.update(func(m *Mark) { *m = to }) }
	}
	must(t, set(Mark{LastIndex: 5, LastCommand: 4})())

	if calls := disktrace.Record(t, dir, set(Mark{LastIndex: 5, LastCommand: 5})); len(calls) > 0 {
		t.Errorf("a later command makes the calls %q, want none", calls)
	}

	// A change whose sync has failed does not count as made.
	lower := set(Mark{LastIndex: 5, LastCommand: 4})
	disktrace.ExpectFailure(t, dir, "sync raft.mark", lower)
	disktrace.ExpectOrder(t, dir, lower, "sync raft.mark")

	must(t, f.close())
	if set(Mark{})() == nil {
		t.Error("a closed mark is changed, want an error")
	}
}

func TestMarkOfAnEmptiedLogHasNoEntry(t *testing.T) {
	for _, from := range []uint64{0, 1} {
		s, _ := openLogIn(t, t.TempDir())
		appendCommands(t, s, 1, 2)

		must(t, s.DeleteRange(from, 2))

		if got := s.mark.mark; got != (Mark{}) {
			t.Errorf("after a deletion from entry %d the mark is %+v, want it empty", from, got)
		}
	}
}
