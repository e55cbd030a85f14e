package metadata

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

func TestWhichMeshTakesARestore(t *testing.T) {
	errRule := errors.New("the rule cannot be read")
	onlyCache := func(*Catalog) (func(string) bool, error) {
		return func(repo string) bool { return repo == "cache" }, nil
	}
	unreadable := func(*Catalog) (func(string) bool, error) { return nil, errRule }

	for name, row := range map[string]struct {
		repos       string
		replaceable func(*Catalog) (func(string) bool, error)
		isClosed    bool
		want        error
	}{
		"an empty mesh":            {},
		"a repository":             {repos: "cache", want: oci.ErrDenied},
		"one that may be replaced": {repos: "cache", replaceable: onlyCache},
		"and one that may not":     {repos: "cache own", replaceable: onlyCache, want: oci.ErrDenied},
		"an unreadable rule":       {replaceable: unreadable, want: errRule},
		"an unreadable state":      {isClosed: true, want: oci.ErrUnavailable},
	} {
		c := newCatalogAfterEntry3(t)
		c.cfg.Replaceable = row.replaceable
		for repo := range strings.FieldsSeq(row.repos) {
			push := newPushCommand()
			push.GetManifest().Repo = repo
			applyNext(t, c.state, push)
		}
		if row.isClosed {
			must(t, c.state.Close())
		}

		if err := c.CheckRestorable(); !errors.Is(err, row.want) {
			t.Errorf("%s: the check gives %v, want %v", name, err, row.want)
		}
	}

	newcomer := &Catalog{state: newMemoryState(t)}
	if err := newcomer.CheckRestorable(); !errors.Is(err, oci.ErrUnavailable) {
		t.Errorf("a node without a mesh: the check gives %v, want %v", err, oci.ErrUnavailable)
	}
}

// newBackupWith returns the backup of a mesh without repositories, after change has edited its database.
func newBackupWith(t *testing.T, change func(*pebble.DB) error) []byte {
	s := newClosedCatalog(t, FeatureLevel).state
	dir := filepath.Join(t.TempDir(), "checkpoint")
	must(t, s.MakeCheckpoint(dir, 0))
	db, err := pebble.Open(dir, &pebble.Options{})
	must(t, err)
	must(t, errors.Join(change(db), db.Close()))

	checkpoint, err := s.OpenCheckpoint(dir)
	must(t, err)
	stream, err := checkpoint.Stream()
	must(t, err)
	b, err := io.ReadAll(stream)
	must(t, errors.Join(err, stream.Close(), checkpoint.Close()))
	return b
}

func TestRefusedRestoreLeavesNothingBehind(t *testing.T) {
	const memberKey = 0x03
	whole := newBackupWith(t, func(*pebble.DB) error { return nil })
	malformed := newBackupWith(t, func(db *pebble.DB) error { return db.Set([]byte{memberKey, 'x'}, []byte{0xff}, pebble.Sync) })

	push := func(n *scriptedNode) { applyNext(n.t, n.state, newPushCommand()) }
	stop := func(n *scriptedNode) { n.tasks.Close() }
	loseSnapshots := func(n *scriptedNode) { must(n.t, os.Remove(n.snapshotDir())) }

	for name, row := range map[string]struct {
		script      script
		change      condition
		backup      []byte
		isForwarded bool // by another member
		want        error
		wantRead    bool
	}{
		"a follower with a repository": {script: asFollower, change: push, backup: whole, want: oci.ErrDenied},
		"a leader with one":            {script: asSoleVoter, change: push, backup: whole, isForwarded: true, want: oci.ErrDenied},
		"a former leader":              {script: asFollower, backup: whole, isForwarded: true, want: errNotLeader},
		"no place for the file":        {script: asSoleVoter, change: loseSnapshots, backup: whole, want: fs.ErrNotExist},
		"a malformed record":           {script: asSoleVoter, backup: malformed, want: oci.ErrDenied, wantRead: true},
		"a node that stops":            {script: asSoleVoter, change: stop, backup: whole, want: errClosed, wantRead: true},
		"the others keep their votes":  {script: asLeader, backup: whole, want: context.DeadlineExceeded, wantRead: true},
		"the deadline has passed":      {script: asSoleVoter, change: resignVote("b"), backup: whole, want: oci.ErrOverdue, wantRead: true},
	} {
		row.script.run(t, name, func(t *testing.T, n *scriptedNode) {
			row.change.applyTo(n)
			restore := n.restoreViaLeader
			if row.isForwarded {
				restore = n.restoreAsLeader
			}
			r := bytes.NewReader(row.backup)

			_, err := restore(t.Context(), r, restoreOptions{deadline: 1})
			synctest.Wait()

			if isRead := r.Len() < len(row.backup); !errors.Is(err, row.want) || isRead != row.wantRead {
				t.Errorf("the restore gives %v, and reads the backup: %t; want %v and %t", err, isRead, row.want, row.wantRead)
			}
			files, _ := filepath.Glob(filepath.Join(n.snapshotDir(), "*"))
			if staying := n.demotions.excludeFrom(n.Members(), time.Now()); len(files) > 0 || len(staying) != len(n.Members()) {
				t.Errorf("the files %q are left, and %d members may vote; want no file, and all members", files, len(staying))
			}
		})
	}
}

// The backup's file is missing, so a leader that passes all checks fails to open it.
func TestWhenALeaderReplacesItsState(t *testing.T) {
	pushSoon := func(n *scriptedNode) {
		n.pendingProposals.Add(1)
		time.AfterFunc(time.Second, func() {
			defer n.pendingProposals.Add(-1)
			if !n.restoring.Load() {
				n.t.Error("new proposals are taken while a restore waits for the pending ones, want them refused")
			}
			applyNext(n.t, n.state, newPushCommand())
		})
	}

	for name, row := range map[string]struct {
		script   script
		change   condition
		deadline int64
		want     error
	}{
		"the only voter":          {script: asSoleVoter, want: fs.ErrNotExist},
		"others vote too":         {script: asLeader, want: oci.ErrUnavailable},
		"its state lags behind":   {script: asSoleVoter, change: lagBehind, want: oci.ErrUnavailable},
		"a push is still pending": {script: asSoleVoter, change: pushSoon, want: oci.ErrDenied},
		"the blobs may be gone":   {script: asSoleVoter, deadline: 1, want: oci.ErrOverdue},
	} {
		row.script.run(t, name, func(t *testing.T, n *scriptedNode) {
			row.change.applyTo(n)
			file := &backupFile{path: filepath.Join(t.TempDir(), "absent")}
			file.deadline = row.deadline

			_, err := n.replaceState(file)

			hasPassed := errors.Is(err, fs.ErrNotExist)
			if !errors.Is(err, row.want) || hasPassed != errors.Is(row.want, fs.ErrNotExist) {
				t.Errorf("replacing the state gives %v, want %v", err, row.want)
			}
			if strings.Contains(fmt.Sprint(err), "may take effect") {
				t.Errorf("replacing the state gives %v, want an error that leaves no doubt", err)
			}
			if n.restoring.Load() {
				t.Error("proposals are still refused afterwards, want them taken")
			}
		})
	}
}

func TestOnlyTheLeaderOfItsTermReadsABackup(t *testing.T) {
	asLeader.run(t, "the lead is lost", func(t *testing.T, n *scriptedNode) {
		r := &leaderOnlyReader{Reader: strings.NewReader("ab"), c: n.Catalog, term: 2}
		first := make([]byte, 1)
		if _, err := io.ReadFull(r, first); string(first) != "a" || err != nil {
			t.Errorf("the leader reads %q, %v; want the first byte", first, err)
		}

		loseLead(n)

		if read, err := r.Read(first); read != 0 || !errors.Is(err, errNotLeader) {
			t.Errorf("the former leader reads %d bytes, %v; want %v", read, err, errNotLeader)
		}
	})
}

func TestWhenARestoreFindsItsLeaderTheOnlyVoter(t *testing.T) {
	for name, row := range map[string]struct {
		script      script
		want        error
		wantStaying int
	}{
		"the only voter":  {asSoleVoter, nil, 2},
		"a follower":      {asFollower, errNotLeader, 4},
		"others still do": {asLeader, context.DeadlineExceeded, 1},
	} {
		row.script.run(t, name, func(t *testing.T, n *scriptedNode) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()

			if err := n.becomeSoleVoter(ctx); !errors.Is(err, row.want) {
				t.Errorf("waiting gives %v, want %v", err, row.want)
			}

			staying := n.demotions.excludeFrom(n.state.Members(), time.Now())
			if len(staying) != row.wantStaying || staying[0].ID != "a" {
				t.Errorf("%v may keep a vote, want %d members with a", staying, row.wantStaying)
			}
		})
	}
}

func TestOptionsOfARestoreReachTheLeader(t *testing.T) {
	takeOver := &state.BucketTakeOver{SettingKey: "bucket/b", Setting: []byte("url"), Result: []byte("result")}
	for _, want := range []restoreOptions{{}, {deadline: 1 << 62, takeOver: takeOver}} {
		query, err := url.ParseQuery(want.formatQuery())
		must(t, err)

		if got, err := parseRestoreOptions(query); !reflect.DeepEqual(got, want) || err != nil {
			t.Errorf("the query %v gives %+v, %v; want %+v", query, got, err, want)
		}
	}

	// Members of other versions read and write the same query.
	if got := (restoreOptions{deadline: 123}).formatQuery(); got != "by=123" {
		t.Errorf("a deadline gives the query %q, want by=123", got)
	}
	if got, err := parseRestoreOptions(url.Values{"bucket": {"{"}}); err == nil {
		t.Errorf("a malformed bucket gives %+v, want an error", got)
	}
}

func TestRestoreReplacesTheStateAfterItsLastEntry(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) {
		n := newSmallMesh(t).add("z")
		must(t, n.push("r", "x", 1))
		b := backup(t, n)
		must(t, n.push("r", "x", 2))
		n.cfg.Replaceable = func(*Catalog) (func(string) bool, error) { return func(string) bool { return true }, nil }

		// From entry 128 on, the index takes a second byte, which the size of the snapshot must include.
		for range 128 {
			n.raft.Barrier(0)
		}
		must(t, n.raft.Barrier(0).Error())
		last := n.raft.LastIndex()

		w := httptest.NewRecorder()
		n.serveRestore(w, httptest.NewRequest(http.MethodPost, "/?bucket=x", bytes.NewReader(b)))
		if w.Code == http.StatusOK {
			t.Errorf("a restore with malformed options gives %q, want an error", w.Body)
		}

		w = httptest.NewRecorder()
		n.serveRestore(w, httptest.NewRequest(http.MethodPost, "/", bytes.NewReader(b)))

		var answer indexMessage
		must(t, json.Unmarshal(w.Body.Bytes(), &answer))
		want := state.Position{Term: n.raft.CurrentTerm(), Index: answer.Index}
		if got := n.state.Last(); answer.Index <= last || got != want {
			t.Errorf("the restore gives %q, and a state at %v; want it at %v, after entry %d", w.Body, got, want, last)
		}
		must(t, n.pull("r", "x", 1))
		must(t, n.push("r", "x", 3))
	})
}

func TestRestoreFailsWithoutItsFenceOrWithoutRaft(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) {
		const fenceKey = 0x09
		n := newSmallMesh(t).add("z")
		b := backup(t, n)
		changeDatabase(t, n, func(db *pebble.DB) error { return db.Set([]byte{fenceKey}, []byte{0xff}, pebble.Sync) })

		_, err := n.restoreAsLeader(t.Context(), bytes.NewReader(b), restoreOptions{deadline: math.MaxInt64})
		if !errors.Is(err, state.ErrRecord) {
			t.Errorf("a restore beside a malformed fence gives %v, want %v", err, state.ErrRecord)
		}

		// Raft stops during the last check.
		n.cfg.Replaceable = func(*Catalog) (func(string) bool, error) { return nil, n.raft.Shutdown().Error() }
		file, err := n.receiveBackup(bytes.NewReader(b))
		must(t, err)
		defer file.discard()

		if _, err := n.replaceState(file); !errors.Is(err, raft.ErrRaftShutdown) {
			t.Errorf("a restore that Raft does not take gives %v, want %v", err, raft.ErrRaftShutdown)
		}
	})
}
