package metadata

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// bounds of the raft log; tests have smaller ones.
type bounds struct {
	trailing  uint64 // entries kept behind a snapshot
	threshold uint64 // entries that make one due
	bytes     int    // of entries, all in all
	segment   int    // bytes of one of the log's files, allocated whole
	expire    int    // keys that one pass of Expire looks at; the next continues there
}

var errClosed = oci.ErrUnavailable.Because("this node is stopping")

// rpcTimeout bounds one call of raft's transport; what it sends gives it more
// (streams.go).
const rpcTimeout = 10 * time.Second

// Open opens the metadata in Dir and starts this node's part in Raft. It waits
// for no leader. With an empty Dir the node belongs to no mesh until Found
// makes one, or the leader of one sends its log.
func Open(cfg Config) (*Catalog, error) {
	return open(cfg, usualBounds())
}

func usualBounds() bounds {
	return bounds{trailing: 20480, threshold: 8192, bytes: 256 << 20, segment: 32 << 20, expire: 250_000}
}

func open(cfg Config, b bounds) (*Catalog, error) {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	if cfg.TagReads == "" {
		cfg.TagReads = Linearizable
	}
	if cfg.OutAfter == 0 {
		cfg.OutAfter = 15 * time.Minute
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	cfg.Timing = cfg.Timing.withDefaults()
	c := &Catalog{
		cfg: cfg, bounds: b, log: cfg.Log.With("part", "metadata"), tasks: newTasks(), opened: time.Now(),
		pulses: make(chan struct{}, 1), roster: make(chan struct{}, 1), voting: make(chan struct{}, 1),
		declaring: make(chan struct{}, 1),
	}
	c.asking = rounds[reading]{own: c.tasks, time: c.proofTime, run: c.askLeader}
	c.proofs = rounds[uint64]{own: c.tasks, time: c.proofTime, run: c.proveLead}
	c.terms.of = make(map[string]*rounds[uint64])
	c.streams = newStreams(cfg.ID, cfg.Listener, c.dial)
	err := c.start()
	if err == nil {
		return c, nil
	}
	c.Close()
	return nil, fmt.Errorf("open metadata: %w", err)
}

func (c *Catalog) start() error {
	var once sync.Once
	fatal := func(err error) {
		once.Do(func() {
			if u := (*state.Unfit)(nil); errors.As(err, &u) && c.running.Load() != nil {
				voters, _ := c.servers()
				err = c.decide(u, voters)
			}
			c.log.Error("the metadata has failed: this node ends", "error", err)
			c.cfg.Fatal(err)
		})
	}
	snaps, err := c.openStores(fatal)
	if err != nil {
		return err
	}
	c.snaps = snaps
	if err := c.startRaft(snaps); err != nil {
		return err
	}
	c.startTasks()
	if c.soleVoter() {
		if err := c.elect(); err != nil {
			return err
		}
	}
	c.tellMembers()
	c.tasks.start(c.tellRoster)
	c.tasks.start(c.declareVote)
	return nil
}

func (c *Catalog) raftConfig(log raftLog) *raft.Config {
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(c.cfg.ID)
	conf.HeartbeatTimeout = c.cfg.Timing.Election
	conf.ElectionTimeout = c.cfg.Timing.Election
	conf.LeaderLeaseTimeout = c.cfg.Timing.Election // raft takes no more; reads do not rely on it
	conf.CommitTimeout = c.cfg.Timing.Commit        // followers learn of commits by Barriers: propose.go
	conf.MaxAppendEntries = 64
	conf.BatchApplyCh = true
	conf.TrailingLogs = c.bounds.trailing
	conf.SnapshotThreshold = c.bounds.threshold
	conf.SnapshotInterval = 120 * time.Second
	conf.ShutdownOnRemove = false
	conf.NoLegacyTelemetry = true
	conf.Logger = log
	return conf
}

func (c *Catalog) startRaft(snaps *snapshotStore) error {
	log := newRaftLog(c.log)
	conf := c.raftConfig(log)
	conf.NoSnapshotRestoreOnStart = true // openStores has done what was due
	c.trans = &transport{
		NetworkTransport: raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
			Logger: log, Stream: c.streams, MaxPool: 3, Timeout: rpcTimeout, MsgpackUseNewTimeFormat: true,
			// No pipelines: each send in one takes MaxAppendEntries at most and
			// leaves the rest, or what breaks, to CommitTimeout.
			MaxRPCsInFlight: 1,
		}),
		self: c.cfg.ID, heartbeats: newHeartbeats(c.cfg.Timing.Election),
		leaders: &c.leaders, nudge: c.nudge, done: c.streams.done,
		beats: make(map[raft.ServerID]chan struct{}), removed: make(map[raft.ServerID]bool),
		missed: make(map[raft.ServerID]time.Time), hurry: c.streams.hurry,
		inbox: make(chan raft.RPC), mayLead: c.mayLead, previous: c.logs.addPrevious,
	}
	c.trans.leads = func(term uint64) bool {
		r := c.running.Load() // nil until watchers are told
		if r == nil {
			return false
		}
		// Not its state, which changes after watchers were told.
		_, leader := r.LeaderWithID()
		return string(leader) == c.cfg.ID && r.CurrentTerm() == term
	}
	c.trans.deference = &deference{round: c.cfg.Timing.Election, owed: func() bool { return c.running.Load() != nil && c.othersFirst() }}
	// What was just written is read again by each replication and by apply.
	cached, err := raft.NewLogCache(64, c.logs)
	if err != nil {
		return fmt.Errorf("cache raft log: %w", err)
	}
	if c.raft, err = raft.NewRaft(conf, fsm{c.state}, cached, c.logs, snaps, c.trans); err != nil {
		return fmt.Errorf("start raft: %w", err)
	}
	c.raft.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		switch data := o.Data.(type) {
		case raft.LeaderObservation:
			c.leaders.told(string(data.LeaderID))
			c.tellLeader(string(data.LeaderID))
			wake(c.voting)
		case raft.RaftState:
			if data == raft.Leader {
				c.elections.Add(1)
			}
		case raft.ResumedHeartbeatObservation:
			c.nudge() // a member is back, and cannot know what is committed
		case raft.PeerObservation:
			c.trans.peer(data.Peer.ID, data.Removed)
		}
		return false
	}))
	c.running.Store(c.raft)
	c.streams.pump.Go(c.readInbox)
	return nil
}

func (c *Catalog) tellLeader(id string) {
	switch id {
	case "":
		c.log.Info("no leader is known")
	case c.cfg.ID:
		c.log.Info("this node leads the mesh")
	default:
		c.log.Info("another node leads the mesh", "leader", id)
	}
}

func (c *Catalog) startTasks() {
	c.tasks.start(func(ctx context.Context) {
		t := time.NewTicker(time.Second)
		defer t.Stop()
		c.logs.watch(ctx, t.C)
	})
	c.tasks.start(c.boundLog)
	c.tasks.start(c.syncState)
	c.tasks.start(c.pulse)
	c.tasks.start(c.welcome)
	c.tasks.start(c.tendVoters)
	c.tasks.start(c.becomeReady)
	if c.renewing.Load() != nil {
		c.tasks.start(c.finishRenewal)
	}
}

func (c *Catalog) dial(id string, timeout time.Duration) (net.Conn, error) {
	ctx, leave, err := c.tasks.enter(context.Background())
	if err != nil {
		return nil, err
	}
	defer leave()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return c.cfg.Dial(ctx, id)
}

// elect makes the only voter in its own log leader at once. No other node could
// be, so there is nothing to wait for.
func (c *Catalog) elect() error {
	id := c.cfg.ID
	req := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{
		ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: []byte(id),
	}}
	if err := c.trans.TimeoutNow(raft.ServerID(id), raft.ServerAddress(id), req, &raft.TimeoutNowResponse{}); err != nil {
		return fmt.Errorf("elect the only voter: %w", err)
	}
	return nil
}

// Found makes a mesh of which self, this node, is the only voter, and returns
// once the log says so. It may be repeated, as after a crash on the way: a log
// that has voters but no mesh gets its first entry, and one that has a mesh
// stays as it is. A node that might belong to a mesh already never calls it.
func (c *Catalog) Found(ctx context.Context, mesh Cluster, self Member) error {
	ctx, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return err
	}
	defer leave()
	if err := c.found(ctx, mesh, self); err != nil {
		return fmt.Errorf("found the mesh: %w", err)
	}
	return nil
}

func (c *Catalog) found(ctx context.Context, mesh Cluster, self Member) error {
	ctx, cancel := context.WithTimeout(ctx, writeTime)
	defer cancel()
	voter := raft.Server{ID: raft.ServerID(c.cfg.ID), Address: raft.ServerAddress(c.cfg.ID)}
	if err := c.forgetTerm(); err != nil {
		return err
	}
	err := c.await(ctx, func() raft.Future {
		return c.raft.BootstrapCluster(raft.Configuration{Servers: []raft.Server{voter}})
	})
	switch {
	case err == nil:
		err = c.elect()
	case errors.Is(err, raft.ErrCantBootstrap): // the log has voters already
		err = nil
	}
	if err != nil {
		return err
	}
	if err := c.retryProof(ctx); err != nil {
		return err
	}
	if c.state.Cluster().ID != "" {
		return nil
	}
	_, err = c.write(ctx, memberOp(self, &mesh))
	return err
}

// forgetTerm undoes a founding that was interrupted between raft's two writes:
// the term is stored before the first entry, and raft takes a term alone for a
// log that has voters.
func (c *Catalog) forgetTerm() error {
	last, err := c.logs.LastIndex()
	if err != nil || last > 0 {
		return err
	}
	if metas, err := c.snaps.metas(); err != nil || len(metas) > 0 {
		return err
	}
	return c.logs.SetUint64([]byte(termKey), 0)
}

// tellMembers passes the members to the node, which from then on refuses the
// connections of others. Only after that are the connections ended that removed
// members have open.
func (c *Catalog) tellMembers() {
	now := c.state.Shown()
	members := slices.Clone(now.Members)
	c.trans.heartbeats.place(c.cfg.ID, members)
	c.cfg.OnMembers(members, now.Cluster)
	c.endStreamsOfGone(members)
	wake(c.declaring)
}

func (c *Catalog) tellRoster(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.roster:
			c.tellMembers()
		}
	}
}

// Close ends this node's part and returns when nothing of it runs any more.
// It hands over nothing: see StepDown.
func (c *Catalog) Close() error {
	c.once.Do(func() { c.ended = c.close() })
	return c.ended
}

func (c *Catalog) close() error {
	c.tasks.close()
	if c.raft != nil {
		c.drain()
		shut := c.raft.Shutdown()
		c.endStreams() // calls under way would hold raft's goroutines for up to rpcTimeout
		if err := shut.Error(); err != nil {
			c.log.Warn("Raft reported an error at shutdown", "error", err)
		}
	}
	c.endStreams()
	c.streams.wait()
	var errs []error
	if c.state != nil {
		errs = append(errs, c.state.Close())
	}
	if c.logs != nil {
		errs = append(errs, c.logs.Close())
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("close metadata: %w", err)
	}
	return nil
}

// drain waits for Raft's answers to all calls: once it is shut down it may
// leave some unanswered, and the goroutines that wait for them would never end.
// A leader without a quorum answers when its lease ends. One whose disk hangs
// never does, and the process is then about to end.
func (c *Catalog) drain() {
	answered := make(chan struct{})
	go func() {
		c.futures.Wait()
		close(answered)
	}()
	select {
	case <-answered:
	case <-time.After(c.cfg.Timing.Election + 5*time.Second):
		c.log.Warn("Raft did not answer every call before shutdown")
	}
}

func (c *Catalog) endStreams() {
	if c.trans != nil {
		c.trans.Close()
		c.trans.CloseStreams()
	}
	c.streams.Close()
}
