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

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
)

// limits holds the size limits of the Raft log and of expiry. Tests use smaller values.
type limits struct {
	trailingLogs      uint64 // entries kept in the log after a snapshot
	snapshotThreshold uint64 // new entries that trigger a snapshot
	maxLogBytes       int    // total size of the entries in the log
	segmentSize       int    // size of a log segment file in bytes; preallocated
	expireKeysPerPass int    // keys that one Expire pass scans
}

func (l limits) forLog() raftstore.Limits {
	return raftstore.Limits{MaxLogBytes: l.maxLogBytes, SegmentSize: l.segmentSize}
}

var errClosed = oci.ErrUnavailable.Because("this node is stopping")

// Open opens the metadata in cfg.Dir and starts the Raft server, without waiting for a leader. With
// an empty directory, the node belongs to no mesh until Found creates one or a leader replicates its
// log to it. On a disk that is read-only or full, Open returns a read-only replica (readonly.go).
func Open(cfg Config) (*Catalog, error) {
	return open(cfg, defaultLimits())
}

func defaultLimits() limits {
	return limits{trailingLogs: 20480, snapshotThreshold: 8192, maxLogBytes: 256 << 20, segmentSize: 4 << 20, expireKeysPerPass: 250_000}
}

func open(cfg Config, b limits) (*Catalog, error) {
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
	if cfg.IsDiskReadOnly == nil {
		cfg.IsDiskReadOnly = func() bool { return false }
	}
	cfg.Timing = cfg.Timing.withDefaults()
	c := &Catalog{
		cfg: cfg, limits: b, log: cfg.Log.With("part", "metadata"), tasks: new(taskGroup), openedAt: time.Now(),
		barrierDue: make(chan struct{}, 1), membersChanged: make(chan struct{}, 1), reconcileDue: make(chan struct{}, 1),
		standingCheckDue: make(chan struct{}, 1), failed: make(chan error, 1), raftShutdown: make(chan struct{}),
	}
	c.reclaimer = newReclaimer(c)
	c.lossRecorded = make(chan struct{}, 1)
	c.history.suspectDue = make(chan struct{}, 1)
	c.history.newer = make(chan newerMember, 1)
	c.readOnly.begun = make(chan struct{})
	c.readIndexCalls = callBatcher[readIndex]{tasks: c.tasks, timeout: c.readIndexTimeout, run: c.requestReadIndex, mayOverlap: c.isRoundCheap}
	c.leaderChecks = callBatcher[uint64]{tasks: c.tasks, timeout: c.readIndexTimeout, run: c.leaderReadIndex, mayOverlap: func() bool { return true }}
	c.queryStreams.open = map[streamKey]*queryStream{}
	c.queryStreams.nextTryAt = map[streamKey]time.Time{}
	c.termQueries.of = make(map[string]*callBatcher[uint64])
	c.trans = raftnet.New(raftnet.Config{
		ID: cfg.ID, Listener: cfg.Listener, Dial: c.dial, ElectionTimeout: cfg.Timing.Election, Log: c.log,
		Server: raftServer{c}, Leaders: &c.leaderWatchers, ReadOnly: c.readOnly.begun,
	})
	if err := c.startOrGiveUp(); err != nil {
		return nil, fmt.Errorf("open metadata: %w", err)
	}
	return c, nil
}

// startOrGiveUp calls start, and closes c if that fails. If a store fails during startup, start may block
// forever. startOrGiveUp then abandons it after stuckTimeout and returns the store's error, so that the
// process can exit.
func (c *Catalog) startOrGiveUp() error {
	result := make(chan error)
	abandoned := make(chan struct{})
	go func() {
		err := c.start()
		if err != nil {
			c.Close()
		}
		select {
		case result <- err:
		case <-abandoned:
			c.Close()
		}
	}()
	var failure error
	select {
	case err := <-result:
		return err
	case failure = <-c.failed:
	}
	select {
	case err := <-result:
		return err
	case <-time.After(stuckTimeout):
		close(abandoned)
		c.trans.Close()
		return failure
	}
}

func (c *Catalog) start() error {
	stores, err := c.openRaftStores()
	if err != nil {
		return err
	}
	c.stateChecker = newStateChecker(c)
	c.tasks.Go(func(ctx context.Context) { // before Raft's first write
		t := time.NewTicker(time.Second)
		defer t.Stop()
		c.logs.RunWatchdog(ctx, t.C)
	})
	if err := c.startRaft(stores); err != nil {
		return err
	}
	if c.IsReadOnly() {
		c.stopRaftForReadOnly()
	}
	if c.cfg.Outdated != nil {
		c.Withdraw(c.cfg.Outdated)
	}
	c.startTasks()
	if c.isSoleVoter() && c.checkTakesPart() == nil && c.resync.Load() == nil {
		if err := c.electSelf(); err != nil {
			return err
		}
	}
	c.publishMembers()
	c.tasks.Go(c.publishMembersLoop)
	c.tasks.Go(c.syncMemberConfigLoop)
	return nil
}

func (c *Catalog) raftConfig() *raft.Config {
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(c.cfg.ID)
	conf.HeartbeatTimeout = c.cfg.Timing.Election
	conf.ElectionTimeout = c.cfg.Timing.Election
	conf.LeaderLeaseTimeout = c.cfg.Timing.Election // the maximum that Raft allows; reads do not rely on the lease
	conf.CommitTimeout = c.cfg.Timing.Commit        // can be long because barriers announce commits; see announceCommitsLoop
	conf.MaxAppendEntries = raftnet.RaftBatchEntries
	conf.BatchApplyCh = true
	conf.TrailingLogs = c.limits.trailingLogs
	conf.SnapshotThreshold = c.limits.snapshotThreshold
	conf.SnapshotInterval = 120 * time.Second
	conf.ShutdownOnRemove = false
	conf.NoLegacyTelemetry = true
	conf.Logger = raftnet.NewLogger(c.log)
	return conf
}

func (c *Catalog) startRaft(stores raftStores) error {
	conf := c.raftConfig()
	conf.NoSnapshotRestoreOnStart = true // openStores has already restored it if needed
	// Cache recent entries, which each replication and the FSM read again.
	cached, err := raft.NewLogCache(64, stores.logs)
	if err != nil {
		return fmt.Errorf("cache raft log: %w", err)
	}
	c.logCache = cached
	if c.raft, err = raft.NewRaft(conf, markingFSM{raftstore.FSM{State: c.state}, c.commitMark}, cached, stores.stable, stores.snaps, c.trans); err != nil {
		return fmt.Errorf("start raft: %w", err)
	}
	c.shutDownRaft = sync.OnceValue(func() raft.Future { // only Raft's first call returns a future that waits
		defer close(c.raftShutdown)
		return c.raft.Shutdown()
	})
	c.raft.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		switch data := o.Data.(type) {
		case raft.LeaderObservation:
			c.noteEndOfLead()
			c.leaderWatchers.Notify(string(data.LeaderID))
			c.logLeaderChange(string(data.LeaderID))
			backoff.Wake(c.reconcileDue)
			if data.LeaderID != "" {
				c.forgetVoteReplies()
			}
		case raft.RaftState:
			if data == raft.Leader {
				c.elections.Add(1)
			}
		case raft.ResumedHeartbeatObservation:
			c.sendBarrierAsync() // tell the returning member the commit index
		case raft.PeerObservation:
			c.trans.OnPeerChange(data.Peer.ID, data.Removed)
		}
		return false
	}))
	c.startedRaft.Store(c.raft)
	c.applyElectionTimeout() // NewRaft has stored the term, which measured the disk
	c.trans.Start(c.interceptRPC)
	return nil
}

func (c *Catalog) logLeaderChange(id string) {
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
	c.tasks.Go(c.watchForReadOnlyDisk)
	c.tasks.Go(c.limitLogSizeLoop)
	c.tasks.Go(c.syncStateLoop)
	c.tasks.Go(c.announceCommitsLoop)
	c.tasks.Go(c.announceCommitAfterElectionLoop)
	c.tasks.Go(c.reconcileLoop)
	c.tasks.Go(c.stateChecker.Run)
	c.tasks.Go(c.keepLeaderStreamOpenLoop)
	c.tasks.Go(c.catchUpAfterStart)
	c.tasks.Go(c.expireRepairsLoop)
	c.tasks.Go(c.shareLossesLoop)
	c.tasks.Go(c.divergenceLoop)
	if c.cfg.SeedFile != "" {
		c.tasks.Go(c.updateSeedLoop)
	}
	switch {
	case c.cfg.Outdated != nil:
	case c.wait != nil:
		c.tasks.Go(c.awaitResyncSource)
	case c.resync.Load() != nil:
		c.tasks.Go(c.finishResync)
	}
}

var errMemberDown = errors.New("the member has long been down, and is dialled again later")

// dial opens a Raft connection to member id. Raft retries every second forever, so dial backs off for a
// member that gossip reports as down. The back-off ends as soon as gossip sees the member again.
func (c *Catalog) dial(id string, timeout time.Duration) (net.Conn, error) {
	if slices.Contains(c.cfg.Alive(), id) {
		c.dials.Forget(id)
	} else if !c.dials.Allow(id, time.Now()) {
		return nil, errMemberDown
	}
	ctx, leave, err := c.tasks.enter(context.Background())
	if err != nil {
		return nil, err
	}
	defer leave()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := c.cfg.Dial(ctx, id)
	if err == nil {
		c.dials.Forget(id)
	}
	return conn, err
}

// electSelf starts an election immediately. It is for the only voter, which has no other candidate
// to wait for.
func (c *Catalog) electSelf() error {
	id := c.cfg.ID
	req := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{
		ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: []byte(id),
	}}
	if err := c.trans.TimeoutNow(raft.ServerID(id), raft.ServerAddress(id), req, &raft.TimeoutNowResponse{}); err != nil {
		return fmt.Errorf("elect the only voter: %w", err)
	}
	return nil
}

// Found creates a mesh with self, this node, as its only voter, and returns once that is committed.
// It can be repeated after a crash: it completes an interrupted bootstrap, and leaves an existing
// mesh unchanged. A node that may already belong to another mesh must not call it.
//
// The settings are written before the mesh exists, so every replica that knows the mesh has them. Their keys
// must begin with "!", which exempts them from a restore.
func (c *Catalog) Found(ctx context.Context, mesh Cluster, self Member, settings ...Change) error {
	ctx, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return err
	}
	defer leave()
	if err := c.bootstrap(ctx, mesh, self, settings); err != nil {
		return fmt.Errorf("found the mesh: %w", err)
	}
	return nil
}

// bootstrap implements Found: it bootstraps Raft if needed, and then writes the settings, the first
// member and the cluster record.
func (c *Catalog) bootstrap(ctx context.Context, mesh Cluster, self Member, settings []Change) error {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	voter := raft.Server{ID: raft.ServerID(c.cfg.ID), Address: raft.ServerAddress(c.cfg.ID)}
	if err := c.resetTermIfLogEmpty(); err != nil {
		return err
	}
	err := c.awaitFuture(ctx, func() raft.Future {
		return c.raft.BootstrapCluster(raft.Configuration{Servers: []raft.Server{voter}})
	})
	switch {
	case err == nil:
		err = c.electSelf()
	case errors.Is(err, raft.ErrCantBootstrap): // already bootstrapped
		err = nil
	}
	if err != nil {
		return err
	}
	if err := c.catchUpWithRetry(ctx); err != nil {
		return err
	}
	if c.state.Cluster().ID != "" {
		return nil
	}

	if len(settings) > 0 {
		if _, err := c.Change(ctx, "", settings...); err != nil {
			return err
		}
	}
	_, err = c.write(ctx, newMemberCommand(self, &mesh))
	return err
}

// resetTermIfLogEmpty undoes a bootstrap that was interrupted between Raft's two writes. Raft stores
// the term before the first entry, and refuses to bootstrap once a term exists.
func (c *Catalog) resetTermIfLogEmpty() error {
	last, err := c.logs.LastIndex()
	if err != nil || last > 0 {
		return err
	}
	if metas, err := c.snaps.ListMeta(); err != nil || len(metas) > 0 {
		return err
	}
	return c.logs.SetUint64([]byte(raftstore.TermKey), 0)
}

// publishMembers passes the members to Config.OnMembers, after which the node rejects new
// connections from non-members. Only then does it close the existing connections of removed members,
// so that they cannot reconnect.
func (c *Catalog) publishMembers() {
	roster := c.state.Shown()
	members := slices.Clone(roster.Members)
	zones := make(map[string]string, len(members))
	for _, m := range members {
		zones[m.ID] = m.Zone
	}
	c.trans.SetZones(zones)
	c.cfg.OnMembers(members, roster.Cluster)
	c.disconnectRemovedMembers(members)
	c.dials.Retain(c.lastMemberIDs)
	backoff.Wake(c.standingCheckDue)
}

func (c *Catalog) publishMembersLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.membersChanged:
			c.publishMembers()
		}
	}
}

// Close stops the Raft server and waits for all its goroutines. It does not transfer leadership; see
// StepDown.
func (c *Catalog) Close() error {
	c.closeOnce.Do(func() { c.closeErr = c.close() })
	return c.closeErr
}

func (c *Catalog) close() error {
	if c.IsReadOnly() {
		defer c.startCloseWatchdog()()
	}
	c.tasks.Close()
	if c.raft != nil {
		c.awaitRaftFutures()
		shut := c.shutDownRaft()
		c.trans.Close() // RPCs in flight would delay the shutdown until they time out
		if err := shut.Error(); err != nil {
			c.log.Warn("Raft reported an error at shutdown", "error", err)
		}
	}
	c.trans.Close()
	c.trans.Wait()
	var errs []error
	if c.commitMark != nil {
		errs = append(errs, c.commitMark.Close())
	}
	if c.state != nil {
		errs = append(errs, c.state.Close())
	}
	if c.logs != nil {
		errs = append(errs, c.logs.Close())
	}
	errs = append(errs, c.beginConfirmedResync())
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("close metadata: %w", err)
	}
	return nil
}
