package metadata

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// script describes the node a in term 2. Its Raft is real, and the test plays all other members. The strings hold one
// letter for each member.
type script struct {
	voters, nonVoters string
	leader            string // "" for none
	remote            string // they are in a second zone
	cut               string // Raft cannot connect to them
	level             uint32 // of all members; 0 for FeatureLevel
	survivesZone      bool
	isUncommitted     bool // the others elect a, and then take none of its entries
}

// These scripts have a as the only voter, as the leader of three, and as a follower of b.
var (
	asSoleVoter = script{voters: "a", nonVoters: "b", leader: "a"}
	asLeader    = script{voters: "abc", nonVoters: "d", leader: "a"}
	asFollower  = script{voters: "abc", nonVoters: "d", leader: "b"}
)

// scriptedNode is a Catalog in memory that runs no background task. Its log begins after a snapshot of term 1, which has the members.
type scriptedNode struct {
	*Catalog
	t      *testing.T
	others *raftnet.Transport // of all other members
	fatal  chan error

	// answer returns the response of another member to a request. It may be nil.
	answer func(member string, r *http.Request) (any, error)
}

var errSilent = oci.ErrUnavailable.Because("the member is silent")

// run calls test in simulated time.
func (s script) run(t *testing.T, name string, test func(*testing.T, *scriptedNode)) {
	t.Run(name, func(t *testing.T) {
		simnet.RunSimulated(t, func(t *testing.T) {
			n := s.open(t)
			switch s.leader {
			case "":
			case "a":
				must(t, n.electSelf())
			default:
				n.follow(s.leader, 2)
			}
			time.Sleep(time.Second)
			synctest.Wait()

			// Raft keeps its long timeouts, so that it never acts by itself.
			n.cfg.Timing.Election = time.Second
			test(t, n)
		})
	})
}

func (s script) open(t *testing.T) *scriptedNode {
	c := newIdleCatalog(t, nil)
	n := &scriptedNode{Catalog: c, t: t, fatal: make(chan error, 1)}
	c.cfg.Timing = Timing{Election: time.Hour, Commit: time.Hour}.withDefaults()
	c.cfg.Client = &http.Client{Transport: n}
	c.cfg.Alive = func() []string { return strings.Split(s.voters+s.nonVoters, "") }
	c.cfg.Fatal = func(err error) { n.fatal <- err }
	c.cfg.SoleVoterFile = filepath.Join(c.cfg.Dir, "sole-voter")
	c.limits = defaultLimits()
	c.openedAt = time.Now()
	c.reclaimer = newReclaimer(c)
	c.raftShutdown = make(chan struct{})
	c.reconcileDue = make(chan struct{}, 1)
	c.barrierDue = make(chan struct{}, 1)
	c.readOnly.begun = make(chan struct{})
	c.history.newer = make(chan newerMember, 1)
	c.tasks = new(taskGroup)
	c.readIndexCalls = callBatcher[readIndex]{tasks: c.tasks, timeout: c.readIndexTimeout, run: c.requestReadIndex}
	c.leaderChecks = callBatcher[uint64]{tasks: c.tasks, timeout: c.readIndexTimeout, run: c.leaderReadIndex}
	c.termQueries.of = map[string]*callBatcher[uint64]{}
	c.queryStreams.open = map[streamKey]*queryStream{}
	c.queryStreams.nextTryAt = map[streamKey]time.Time{}
	c.state = newMemoryState(t)
	conf := s.addMembers(t, c.state)
	s.connect(n)

	term := uint64(2)
	if s.leader == "a" {
		term = 1
	}
	var err error
	c.logs, err = raftstore.NewMemoryLog(nil, term, c.limits.forLog(), c.cfg.Fatal)
	must(t, err)
	c.commitMark, err = openCommitMark(c.cfg.Dir)
	must(t, err)
	snaps := raft.NewInmemSnapshotStore()
	_, err = snaps.Create(raft.SnapshotVersionMax, c.Applied(), 1, conf, c.Applied(), c.trans)
	must(t, err)

	must(t, c.startRaft(raftStores{logs: c.logs, stable: c.logs, snaps: snaps}))
	t.Cleanup(func() { must(t, c.Close()) })
	return n
}

func (s script) addMembers(t *testing.T, to *state.State) (conf raft.Configuration) {
	for id := range strings.SplitSeq(s.voters+s.nonVoters, "") {
		member := newTestMember(id)
		member.Level = cmp.Or(s.level, FeatureLevel)
		if strings.Contains(s.remote, id) {
			member.Zone = "far"
		}
		applyMembers(t, to, member)

		server := raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(id)}
		if strings.Contains(s.nonVoters, id) {
			server.Suffrage = raft.Nonvoter
		}
		conf.Servers = append(conf.Servers, server)
	}
	if s.survivesZone {
		applyNext(t, to, &wire.Command{Op: &wire.Command_Policy{Policy: &wire.Policy{SurviveZone: new(true)}}})
	}
	return conf
}

// connect gives n its transport, and starts that of the other members. If n hands over the lead, b takes it.
func (s script) connect(n *scriptedNode) {
	own := listen(n.t, "z")
	others := listen(n.t, "z")
	open := func(id string, server raftServer, listener, to net.Listener) *raftnet.Transport {
		return raftnet.New(raftnet.Config{
			ID: id, Listener: listener, Log: n.log, Server: server, Leaders: &server.c.leaderWatchers, ReadOnly: server.c.readOnly.begun,
			Dial: func(id string, _ time.Duration) (net.Conn, error) {
				if strings.Contains(s.cut, id) {
					return nil, errSilent
				}
				return simnet.Of(n.t).Host("z").DialContext(n.t.Context(), "tcp", to.Addr().String())
			},
		})
	}
	n.trans = open("a", raftServer{n.Catalog}, own, others)
	n.others = open("others", raftServer{new(Catalog)}, others, own)
	n.t.Cleanup(func() {
		must(n.t, n.others.Close())
		n.others.Wait()
	})

	n.others.Start(func(rpc raft.RPC) bool {
		switch request := rpc.Command.(type) {
		case *raft.RequestVoteRequest:
			rpc.Respond(&raft.RequestVoteResponse{Term: request.Term, Granted: true}, nil)
		case *raft.TimeoutNowRequest:
			rpc.Respond(new(raft.TimeoutNowResponse), nil)
			time.AfterFunc(time.Millisecond, func() { n.follow("b", 3) })
		case *raft.AppendEntriesRequest:
			if s.isUncommitted && len(request.Entries) > 0 {
				rpc.Respond(nil, errSilent)
				break
			}
			rpc.Respond(&raft.AppendEntriesResponse{Term: request.Term, Success: true}, nil)
		}
		return true
	})
}

// RoundTrip passes the node's requests to n.answer. The other members serve no query streams.
func (n *scriptedNode) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()

	// Streams are opened in the background, while the test may replace n.answer, so that field is read last.
	if r.URL.Path == queryStreamPath || r.URL.Host == "" || r.Context().Err() != nil || n.answer == nil {
		return nil, errSilent
	}
	value, err := n.answer(r.URL.Host, r)
	switch {
	case errors.Is(err, peer.ErrRefused):
		w.WriteHeader(http.StatusForbidden)
	case err != nil:
		writePeerError(w, err)
	default:
		_ = json.NewEncoder(w).Encode(value)
	}
	return w.Result(), nil
}

// follow makes leader send a heartbeat, or entries that follow the snapshot.
func (n *scriptedNode) follow(leader string, term uint64, entries ...*raft.Log) {
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(leader), Addr: []byte(leader)}
	request := &raft.AppendEntriesRequest{RPCHeader: header, Term: term, Entries: entries}
	if len(entries) > 0 {
		request.PrevLogEntry = entries[0].Index - 1
		request.PrevLogTerm = 1
	}

	var response raft.AppendEntriesResponse
	if err := n.others.NetworkTransport.AppendEntries("a", "a", request, &response); err != nil || !response.Success {
		n.t.Errorf("a message of the leader %s gives %+v, %v; want it accepted", leader, response, err)
	}
}

// condition changes a scriptedNode before the call under test.
type condition func(*scriptedNode)

func (change condition) applyTo(n *scriptedNode) {
	if change != nil {
		change(n)
	}
}

// turnReadOnly leaves Raft running, as it is for a moment after a failed write.
func turnReadOnly(n *scriptedNode) { n.readOnly.begin(syscall.EROFS) }

func loseTail(n *scriptedNode) { n.resync.Store(&resyncMarker{IsTailLost: true}) }

func loseLead(n *scriptedNode) { n.follow("c", 3) }

var errOldCopy = errors.New("an old copy")

// markOutdated leaves Raft running, as it is for a moment in Withdraw.
func markOutdated(n *scriptedNode) { n.history.outdated.Store(&errOldCopy) }

// lagBehind makes a leader commit a command that its state never applies.
func lagBehind(n *scriptedNode) {
	n.state.StopApplying(errClosed)
	must(n.t, n.raft.Apply(nil, 0).Error())
}

// stallDisk begins a write of a vote that lasts until the test ends.
func stallDisk(n *scriptedNode) {
	n.logs.WAL = stalledWAL{n.logs.WAL, n.t.Context()}
	go n.logs.Set([]byte(raftstore.VoteKey), []byte("stalled"))
	synctest.Wait()

	ticks := make(chan time.Time)
	go n.logs.RunWatchdog(n.t.Context(), ticks)
	for range raftstore.HungTicks {
		ticks <- time.Time{}
	}
	synctest.Wait()
}

type stalledWAL struct {
	raftstore.WAL
	until context.Context
}

func (w stalledWAL) Set(_, _ []byte) error {
	<-w.until.Done()
	return nil
}

// faultyWAL fails to tell where its entries begin or end, or calls meanwhile before it next tells where they begin.
type faultyWAL struct {
	raftstore.WAL
	firstErr, lastErr error
	meanwhile         func()
}

func (w *faultyWAL) FirstIndex() (uint64, error) {
	if call := w.meanwhile; call != nil {
		w.meanwhile = nil
		call()
	}
	if w.firstErr != nil {
		return 0, w.firstErr
	}
	return w.WAL.FirstIndex()
}

func (w *faultyWAL) LastIndex() (uint64, error) {
	if w.lastErr != nil {
		return 0, w.lastErr
	}
	return w.WAL.LastIndex()
}

// makeDirUnusable points the catalog at a directory that cannot be read or written.
func makeDirUnusable(t *testing.T, c *Catalog) {
	c.cfg.Dir = filepath.Join(t.TempDir(), "loop")
	must(t, os.Symlink(c.cfg.Dir, c.cfg.Dir))
}

func newMemoryState(t *testing.T) *state.State {
	s, err := state.OpenEmpty(state.Config{Log: testLog(), Fatal: func(error) {}})
	must(t, err)
	t.Cleanup(func() { s.Close() })
	return s
}

func newTestMember(id string) Member {
	return Member{ID: id, Name: "node-" + id, Key: make([]byte, 32), Zone: "z", Weight: 1, Level: FeatureLevel}
}

// applyNext applies cmd to s as the next entry, in term 1.
func applyNext(t *testing.T, s *state.State, cmd *wire.Command) {
	t.Helper()
	cmd.Version = 1
	cmd.Now = time.Now().UnixNano()
	data, err := proto.Marshal(cmd)
	must(t, err)
	if result := s.ApplyBatch([]state.Entry{{Index: s.Applied() + 1, Term: 1, Data: data}})[0]; result.Err != nil {
		t.Fatalf("the state refuses %v: %v", cmd, result.Err)
	}
}

// applyMembers adds members to s. The first founds the mesh.
func applyMembers(t *testing.T, s *state.State, members ...Member) {
	t.Helper()
	for _, m := range members {
		var founding *Cluster
		if s.Applied() == 0 {
			founding = &Cluster{ID: "mesh", Epoch: 1, Replicas: 2}
		}
		applyNext(t, s, newMemberCommand(m, founding))
	}
}

// newPushCommand returns a command that every state accepts.
func newPushCommand() *wire.Command {
	manifest, body := image(1)
	cmd := newManifestCommand(Put{Repo: "r", Tags: []string{"x"}, Manifest: manifest, Body: body})
	cmd.Version = 1
	return cmd
}

// addSnapshotMeta lists a snapshot in dir that has no content. Its last command is applied.
func addSnapshotMeta(t *testing.T, dir string, end Position, applied uint64) {
	t.Helper()
	id := fmt.Sprintf("%d-%d-0", end.Term, end.Index)
	meta := raft.SnapshotMeta{Version: 1, ID: id, Term: end.Term, Index: end.Index}
	b, err := json.Marshal(raftstore.SnapshotMeta{SnapshotMeta: meta, Applied: applied})
	must(t, errors.Join(err, os.MkdirAll(filepath.Join(dir, id), 0o700)))
	must(t, os.WriteFile(filepath.Join(dir, id, "meta.json"), b, 0o600))
}

// newEntries returns Raft's own entries from first to last. Each was appended as many nanoseconds after 1970 as its index.
func newEntries(term, first, last uint64) (entries []*raft.Log) {
	for index := first; index <= last; index++ {
		entries = append(entries, &raft.Log{Term: term, Index: index, Type: raft.LogNoop, AppendedAt: time.Unix(0, int64(index))})
	}
	return entries
}

// newCatalogAfterEntry3 returns a catalog without Raft, whose state has applied entry 3 of term 1.
func newCatalogAfterEntry3(t *testing.T) *Catalog {
	c := newIdleCatalog(t, nil)
	c.state = newMemoryState(t)
	applyMembers(t, c.state, newTestMember("a"), newTestMember("b"), newTestMember("c"))
	return c
}

// replaceLog gives a catalog without Raft a log of entries, in term 2.
func replaceLog(t *testing.T, c *Catalog, entries []*raft.Log) {
	logs, err := raftstore.NewMemoryLog(entries, 2, raftstore.Limits{}, func(err error) { t.Error(err) })
	must(t, err)
	c.logs = logs
}
