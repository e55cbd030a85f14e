package reclaim

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/opencontainers/go-digest"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/internal/test/disktrace"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/internal/repair"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

var noon = time.Date(2026, 5, 4, 12, 0, 0, 0, time.UTC)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// member is a Replica on real stores.
type member struct {
	Replica
	standing Standing
	losses   []repair.Loss
	refuses  step
	garbles  bool         // the start of a page of entries
	unclosed atomic.Int32 // responses that their callers have not closed
}

// network delivers the requests of the voter a, by member ID.
type network map[string]*member

func (n network) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	to := n[r.URL.Host]
	body, err := io.ReadAll(r.Body)
	if bytes.Contains(body, fmt.Appendf(nil, `"step":%q`, to.refuses)) || to.Serve(peer.WithCaller(r.Context(), "a"), w, body) != nil {
		w.WriteHeader(http.StatusInternalServerError)
	}
	if to.garbles {
		w.Body = bytes.NewBuffer(bytes.Replace(w.Body.Bytes(), []byte("["), []byte("[7,"), 1))
	}

	response := w.Result()
	to.unclosed.Add(1)
	response.Body = countedBody{response.Body, &to.unclosed}
	return response, err
}

type countedBody struct {
	io.Reader
	unclosed *atomic.Int32
}

func (b countedBody) Close() error {
	b.unclosed.Add(-1)
	return nil
}

const bodySize = 16 << 10

// newEntry returns a command of term 2 whose log time is its index.
func newEntry(t *testing.T, index uint64) *raft.Log {
	cmd := &wire.Command{Version: 1, Now: int64(index)}
	body := make([]byte, bodySize)
	rand.Read(body)
	manifest := &wire.Manifest{Repo: "r", MediaType: oci.TypeImage, Digest: digest.FromBytes(body).String(), Size: bodySize, Body: body}
	cmd.Op = &wire.Command_Manifest{Manifest: manifest}
	if index == 1 {
		cluster := &wire.Cluster{Id: "mesh", Epoch: 1, Replicas: 1}
		cmd.Op = &wire.Command_Member{Member: &wire.Member{Id: "a", Name: "a", Key: make([]byte, 32), Zone: "z", Weight: 1, Level: 1, Cluster: cluster}}
	}
	data, err := proto.Marshal(cmd)
	must(t, err)
	return &raft.Log{Index: index, Term: 2, Data: data}
}

// addMember creates a member whose state and snapshot reach applied, and whose log has the later entries up to end.
func (n network) addMember(t *testing.T, id string, applied, end uint64) *member {
	m := &member{standing: Standing{Term: 2, End: state.Position{Term: 2, Index: end}, Applied: applied, Voters: []string{"a"}, IsWhole: true}}
	m.Client = &http.Client{Transport: n}
	m.Now = func() time.Time { return noon }
	m.ReadStanding = func() (Standing, error) { return m.standing, nil }
	m.RecordLoss = func(loss repair.Loss) error {
		m.losses = append(m.losses, loss)
		return nil
	}
	log := slog.New(slog.DiscardHandler)
	fatal := func(err error) { t.Error(err) }
	var errs [3]error
	m.State, errs[0] = state.Open(state.Config{Dir: t.TempDir(), Log: log, Fatal: func(error) {}})
	m.Log, errs[1] = raftstore.OpenLog(t.TempDir(), hclog.NewNullLogger(), raftstore.Limits{SegmentSize: 16 << 10}, fatal)
	m.Snapshots, errs[2] = raftstore.OpenSnapshots(t.TempDir(), m.State, log)
	must(t, errors.Join(errs[:]...))
	t.Cleanup(func() { must(t, errors.Join(m.State.Close(), m.Log.Close())) })
	for i := range applied {
		raftstore.FSM{State: m.State}.Apply(newEntry(t, i+1))
	}
	if applied > 0 {
		must(t, raftstore.TakeSnapshot(m.State, m.Snapshots, m.State.Last(), raft.Configuration{}, 1))
	}
	var entries []*raft.Log
	for i := applied + 1; i <= end; i++ {
		entries = append(entries, newEntry(t, i))
	}
	must(t, m.Log.StoreLogs(entries))
	n[id] = m
	return m
}

func TestVoterContinuesOnlyAfterEveryStep(t *testing.T) {
	n := network{}
	a := n.addMember(t, "a", 0, 0)
	b := n.addMember(t, "b", 3, 5)
	c := n.addMember(t, "c", 0, 4)
	c.standing.IsWhole = false
	a.standing.Applied = 8
	record := &Record{Voter: "a", Term: 6, Members: []state.Member{{ID: "a"}, {ID: "b", Name: "n2"}, {ID: "c"}}}
	if _, err := a.Reclaim(t.Context(), record, func() error { return io.EOF }); !errors.Is(err, io.EOF) {
		t.Errorf("the voter's own remains cannot be restored: %v", err)
	}
	for _, row := range []struct {
		member  *member
		refuses step
		applied uint64
	}{{c, stepSurvey, 0}, {b, stepState, 0}, {b, stepEntries, 3}, {c, stepLoss, 5}} {
		row.member.refuses = row.refuses
		if _, err := a.Reclaim(t.Context(), record, func() error { return nil }); err == nil || a.State.Applied() != row.applied {
			t.Errorf("without the step %s: %v, and the state ends at %d", row.refuses, err, a.State.Applied())
		}
		row.member.refuses = ""
	}
	at, err := a.Reclaim(t.Context(), record, func() error { return nil })
	if at != (state.Position{Term: 7, Index: 9}) || err != nil {
		t.Errorf("the voter continues at %v, %v", at, err)
	}
	for id, m := range n {
		if !slices.ContainsFunc(m.losses, func(l repair.Loss) bool {
			hasPeriod := l.From.UnixNano() == 5 && l.To.Equal(noon) && l.At.Equal(noon)
			return hasPeriod && l.ID == "reclaim.6" && len(l.Told) == 3 && strings.Contains(l.Cause, "n2")
		}) {
			t.Errorf("%s has recorded %+v", id, m.losses)
		}
	}
}

func TestCopyExceedsOnePageAndTheUsualResponse(t *testing.T) {
	const end = 3 * peer.DefaultMaxResponse / bodySize
	n := network{}
	a := n.addMember(t, "a", 0, 0)
	b := n.addMember(t, "b", end/2, end)
	b.standing.End.Index++ // an empty page ends the copy
	if err := a.copyFrom(t.Context(), answer{Member: state.Member{ID: "b"}, Value: b.standing}); err != nil || a.State.Applied() != end {
		t.Errorf("the state ends at %d, %v", a.State.Applied(), err)
	}
	if n := b.unclosed.Load(); n > 0 {
		t.Errorf("%d responses are left open, want none", n)
	}
}

func TestEntriesContinueWithoutAGap(t *testing.T) {
	m := network{}.addMember(t, "b", 3, 5)
	for after, want := range map[uint64]int{2: 0, 3: 2, 4: 1, 5: 0} {
		var page strings.Builder
		err := m.sendEntries(&page, after)
		if (err != nil) != (after == 2) || strings.Count(page.String(), "{") != want {
			t.Errorf("after entry %d: %s, %v", after, &page, err)
		}
	}
}

// A page that exceeded the limit of a response would stop the copy for good.
func TestPagesAreBounded(t *testing.T) {
	for size, want := range map[int]int{1: pageEntries, pageBytes / 2: 2} {
		var entries []*raft.Log
		for index := range uint64(want + 1) {
			entries = append(entries, &raft.Log{Index: index + 1, Term: 2, Data: make([]byte, size)})
		}
		logs, err := raftstore.NewMemoryLog(entries, 2, raftstore.Limits{}, func(err error) { t.Error(err) })
		must(t, err)
		r := Replica{Log: logs, Snapshots: raftstore.ViewSnapshots(t.TempDir(), nil, nil)}

		var page strings.Builder
		err = r.sendEntries(&page, 0)

		if got := strings.Count(page.String(), "{"); got != want {
			t.Errorf("a page has %d entries of %d bytes, %v; want %d", got, size, err, want)
		}

		r.Snapshots = raftstore.ViewSnapshots(filepath.Join(t.TempDir(), "missing"), nil, nil)
		if r.sendEntries(io.Discard, 0) == nil {
			t.Error("entries are sent although a snapshot may have earlier ones, want an error")
		}
	}
}

func TestCopyTakesOnlyWhatIsMissingAndWhole(t *testing.T) {
	n := network{}
	a := n.addMember(t, "a", 3, 3)
	b := n.addMember(t, "b", 3, 4)
	b.refuses = stepState
	copyFromB := func() error {
		return a.copyFrom(t.Context(), answer{Member: state.Member{ID: "b"}, Value: b.standing})
	}

	b.garbles = true
	if err := copyFromB(); err == nil || a.State.Applied() != 3 {
		t.Errorf("a garbled page gives %v, and the state ends at %d; want an error, and 3", err, a.State.Applied())
	}

	b.garbles = false
	if err := copyFromB(); err != nil || a.State.Applied() != 4 {
		t.Errorf("the copy gives %v, and the state ends at %d; want entry 4, without a request for the state", err, a.State.Applied())
	}

	must(t, b.Log.StoreLog(&raft.Log{Index: 5, Term: 2, Data: []byte("of a later version")}))
	b.standing.End.Index++
	if copyFromB() == nil {
		t.Error("the copy succeeds although the state has refused an entry, want an error")
	}
}

func TestAnyMemberMayAskAndReportALoss(t *testing.T) {
	n := network{}
	b := n.addMember(t, "b", 0, 0)
	b.standing.Voters = []string{"b"}
	slow := Replica{Client: b.Client, Now: func() time.Time { return time.Unix(60, 0) }}
	_, err := slow.FetchStanding(t.Context(), "b")
	must(t, errors.Join(err, slow.SendLoss(t.Context(), "b", repair.Loss{At: time.Unix(0, 0)})))
	if b.Serve(t.Context(), httptest.NewRecorder(), []byte(`{"step": "loss"}`)) == nil {
		t.Error("a request without a record is accepted")
	}
	if len(b.losses) != 1 || !b.losses[0].At.Equal(noon.Add(-time.Minute)) {
		t.Errorf("recorded: %+v", b.losses)
	}
}

// An outdated record would let the node lead beside another voter, or reuse a position that a new member has.
func TestRecordIsCurrentOrGone(t *testing.T) {
	dir := t.TempDir()
	f := &RecordFile{Path: filepath.Join(dir, "record"), Voter: "a"}
	two := &state.Roster{Members: make([]state.Member, 2)}
	three := &state.Roster{Members: make([]state.Member, 3)}
	write := func(roster *state.Roster, term uint64) {
		t.Helper()
		must(t, f.Write(roster, term))
		if r := f.Read(0); r == nil || r.Term != term || len(r.Members) != len(roster.Members) {
			t.Fatalf("the record is %+v", r)
		}
	}
	write(two, 1)
	write(two, 2)
	write(three, 2)
	repeated := disktrace.Record(t, dir, func() error { return f.Write(three, 2) })
	disktrace.ExpectFailure(t, dir, "remove record", f.Remove)
	disktrace.ExpectFailure(t, dir, "sync .", f.Remove)
	disktrace.ExpectOrder(t, dir, f.Remove, "remove record", "sync .")
	repeated = append(repeated, disktrace.Record(t, dir, f.Remove)...)
	if len(repeated) > 0 {
		t.Errorf("without a change, the disk gets %q", repeated)
	}
	write(three, 2)
	must(t, disktrace.Fail(t, dir, "sync record.*", syscall.ENOSPC, func() error { return f.Write(two, 2) }))
	if r := f.Read(0); r != nil {
		t.Errorf("a full disk keeps %+v", r)
	}
}
