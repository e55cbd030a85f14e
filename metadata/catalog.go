package metadata

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/internal/compare"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// Catalog is this node's replica of the metadata, and its Raft server. Open one per process. It is
// safe for concurrent use.
type Catalog struct {
	cfg    Config
	limits limits
	log    *slog.Logger

	// Tasks and callers use raft, which uses logs, state and trans. Close stops them in that
	// order.
	state    *state.State
	logs     *raftstore.Log
	snaps    *raftstore.Snapshots
	logCache *raft.LogCache
	trans    *raftnet.Transport
	raft     *raft.Raft
	tasks    *taskGroup

	commitMark *os.File // written by Raft's FSM goroutine; see raft_commit_mark.go

	futures        sync.WaitGroup // goroutines that wait on Raft futures
	leaderWatchers raftnet.LeaderWatchers
	dials          backoff.Schedule // by member ID; see dial

	pendingProposals atomic.Int64  // proposals that Raft has not finished yet
	proposals        atomic.Uint64 // total entries proposed as leader
	elections        atomic.Uint64 // total elections won
	barrierDue       chan struct{} // capacity 1; wakes announceCommitsLoop
	membersChanged   chan struct{} // capacity 1; wakes publishMembersLoop
	standingCheckDue chan struct{} // capacity 1; wakes syncMemberConfigLoop
	reconcileDue     chan struct{} // capacity 1; wakes reconcileLoop

	ledUntil    atomic.Pointer[time.Time]    // when this node's last lead ended; nil if it has had none
	abandonedAt atomic.Pointer[time.Time]    // when this node last gave up the lead without a successor; nil if never
	startedRaft atomic.Pointer[raft.Raft]    // same as raft, for callbacks that may run before that field is set
	resync      atomic.Pointer[resyncMarker] // non-nil during a resync
	spentTerm   atomic.Uint64                // this node may have cast a vote up to this term, and forgotten it

	readOnly       readOnlyState
	shutDownRaft   func() raft.Future // begins Raft's shutdown on the first call; set before startedRaft
	raftShutdown   chan struct{}      // closed by shutDownRaft
	shutdownFields sync.Map           // for failOnShutdown: the index of ShutdownCh in each reflect.Type of future
	failOnce       sync.Once          // guards the call of Config.Fatal
	failed         chan error         // capacity 1; receives the failure of a store, for Open

	voteDurations voteDurations
	reloadMu      sync.Mutex // serializes reloadRaftConfig

	reconfigureMu lock.Mutex       // held while the Raft configuration changes or a backup is restored
	resignMu      lock.Mutex       // serializes serveResign, whose decisions depend on each other
	demotions     pendingDemotions // members that must give up their vote
	auditFailures atomic.Int64     // see AuditStats.Failures
	restoring     atomic.Bool      // a backup is being restored, so proposals are rejected
	lastMemberIDs []string         // members as of the last publishMembers, which owns this field

	restoreEnded atomic.Pointer[chan struct{}] // set while this leader runs a restore, and closed at its end

	readRounds     atomic.Uint64          // total read index rounds started by this node
	readIndexCalls callBatcher[readIndex] // batches this node's read index requests to the leader
	leaderChecks   callBatcher[uint64]    // batches the leader's quorum checks
	termQueries    struct {
		sync.Mutex
		of map[string]*callBatcher[uint64] // batches the leader's term requests, by voter ID
	}
	queryStreams queryStreams
	readState    readState
	servesAlone  atomic.Bool // see ServesAlone

	expiry struct {
		lock.Mutex        // held during an expiry pass
		next       []byte // key at which the next pass resumes; nil for the beginning
	}

	clock        clockState
	stateChecker *compare.Checker
	reclaimer    *reclaimer
	wait         *resyncWait // set before Open returns; nil unless the node waits for the source of a resync
	history      historyState

	lossMu       sync.Mutex    // serializes changes of the record of losses
	lossRecorded chan struct{} // capacity 1; wakes shareLossesLoop

	openedAt  time.Time
	closeOnce sync.Once
	closeErr  error // result of the first Close
}

// Config configures a Catalog. Fields are required unless their comment says otherwise.
type Config struct {
	Dir string // holds the Raft log, snapshots and state; created if it does not exist
	ID  string // this node's UUID
	// Epoch is the mesh epoch that this node presents to peers, or 0 if it has not joined a mesh.
	// Open rejects metadata of another epoch, which a recovery has superseded.
	Epoch Epoch

	// IsMember, if set, says that the node has joined or founded a mesh. If Dir is empty, it has then lost its metadata.
	IsMember bool
	// HasPeers, if set, says that the node remembers other nodes of its mesh. It then asks them for the metadata, even
	// if damage has left no record of the voters.
	HasPeers bool
	// SoleVoterFile, if set, is a file outside Dir that exists while this node is the only voter of several members. With
	// it, the node recovers from their copies if it loses its log and its state.
	SoleVoterFile string

	// SeedFile, if set, is a file outside Dir from which a lone node continues if it loses its log and its state. It is
	// kept only if IsSeedSetting is set too, which selects the settings for it. It has the repositories only
	// while HasSeedImages, which is then required, returns true.
	SeedFile      string
	IsSeedSetting func(key string, hasImages bool) bool
	HasSeedImages func(*Catalog) (bool, error)

	// Listener accepts Raft connections from authenticated members. Open takes ownership of it, even
	// if Open fails. Dial opens such a connection to the member with the given UUID, at its current
	// address.
	Listener net.Listener
	Dial     func(ctx context.Context, id string) (net.Conn, error)
	// Client sends mutually authenticated requests to https://<member UUID>/.
	Client *http.Client
	// Alive returns the UUIDs of the members that gossip reports as alive, including this node.
	Alive func() []string
	// IsLinkBroken, if set, reports whether member from cannot connect directly to member to.
	// Leadership goes to a voter with the fewest such links.
	IsLinkBroken func(from, to string) bool
	// SlowMembers, if set, returns the UUIDs of the members that are much slower than the others. Such a
	// leader hands over. It must not call the Catalog.
	SlowMembers func() []string
	// Replaceable, if set, returns a test for the repositories that Restore may discard, because their
	// images can be fetched again. It may read the Catalog; the test must not.
	Replaceable func(*Catalog) (func(repo string) bool, error)
	// OnMembers is called with the members and the cluster record once before Open returns, and
	// after each change. Calls are not concurrent. It must not call the Catalog.
	OnMembers func([]Member, Cluster)
	// OnNamed, if set, is called for each manifest that is stored or tagged, after this replica has
	// applied it. It is called with empty arguments when settings have changed or a snapshot was
	// restored. It must not block or call the Catalog.
	OnNamed func(repo string, d digest.Digest)
	// OnLinkChange, if set, is called when repo gets a provisional link, or loses a tag or a manifest;
	// and with isReleased, after the release of a link. It must not block or call the Catalog.
	OnLinkChange func(repo string, isReleased bool)
	// OnSites, if set, is like OnBlobs, for the keys of site records that were written or deleted.
	OnSites func(keys []string)
	// OnTags, if set, is called with a repository whose tags or manifests may have changed, and with "" when
	// settings have changed or a snapshot was restored. Like OnBlobs, it precedes Applied.
	OnTags func(repo string)
	// OnBlobs, if set, is called with blobs whose BlobUse may have changed, before Applied covers the
	// change. It is called with nil when a snapshot was restored. It must not block or call the
	// Catalog.
	OnBlobs func(ds []digest.Digest)
	// Untagged, if set, decides how long each repository keeps untagged manifests.
	Untagged UntaggedRules
	// MustStay, if set, reports whether a manifest stays although it has been untagged for longer than
	// Untagged allows. Reads then do not mark it as stale. It may call the Catalog.
	MustStay func(repo string, d digest.Digest) bool
	// KeepDeleted, if set, returns how long a deletion can be undone. Nil, or 0, means Timing.LinkAge.
	KeepDeleted func() (time.Duration, error)
	// Body reads a manifest body that is stored as a blob. Only Expire calls it.
	Body func(ctx context.Context, d digest.Digest) ([]byte, error)
	// Fatal is called at most once, when the disk hangs for minutes or fails a sync, or the log contains an
	// entry unknown to this version. The process must then exit. Fatal must not call the Catalog,
	// because Close may wait for that disk. A disk that is read-only or full is not fatal, unless
	// Close then hangs; see Catalog.IsReadOnly. After ErrReopen, Close and Open replace the exit.
	Fatal func(error)
	// OnOutdated, if set, is called when the named member proves that this sole voter runs on an old copy of its
	// metadata, while the mesh has other voters. The owner should call Withdraw, and set Outdated at later starts.
	OnOutdated func(member string)
	// Outdated, unless nil, is passed to Withdraw before the node can be elected.
	Outdated error
	// IsDiskReadOnly, if set, reports whether the node's disk has turned read-only. It is called
	// every Timing.Tick, so it must not write.
	IsDiskReadOnly func() bool
	// OnCommit, if set, receives the time from proposing an entry on this node to applying it.
	// OnLogged, if set, receives the duration of each append to the local log. Neither may block.
	OnCommit, OnLogged func(time.Duration)
	// OnSlowTagRead, if set, is called when a read of a tag has waited for a second. It receives the
	// node that led when the read began or, during an election, before that. It must not block.
	OnSlowTagRead func(leader string)
	// IsStopping, if set, reports whether the node is shutting down. A write with an unknown outcome
	// then stops waiting for a leader that has been unreachable for longer than an election takes.
	IsStopping func() bool
	// Now is the clock that drives log time; nil means time.Now.
	Now func() time.Time

	// NoVote keeps this node from voting, and therefore from leading, unless no other member can
	// vote.
	NoVote bool
	// Domain is this node's failure domain; see Member.Domain. It is optional.
	Domain string
	// MinLevel replaces the constant of that name, so that a test can write the data of an old level. It is optional.
	MinLevel uint32

	TagReads TagReads // "" means Linearizable
	// OutAfter is how long a member may be down before it stops owning blobs and other members
	// replace its copies. 0 means 15 minutes.
	OutAfter time.Duration
	Timing   Timing
	Log      *slog.Logger // nil discards the log

	wrapLog      func(raftstore.WAL) raftstore.WAL // lets tests slow down or fail the log; may be nil
	onRepairStep func(step string) error           // lets tests interrupt a repair; may be nil
}

func (c *Config) reachRepairStep(name string) error {
	if c.onRepairStep == nil {
		return nil
	}
	return c.onRepairStep(name)
}

// Timing lets tests shorten the timeouts. A zero field takes the default given in its comment. All
// nodes of a mesh should use the same values.
type Timing struct {
	Election time.Duration // 1.5 s: heartbeat, election and leader lease timeout
	Commit   time.Duration // 5 s: interval of Raft's replication rounds on an idle mesh
	Proof    time.Duration // 1 s: timeout of a read index request, and how long reads fail fast after one fails
	Far      time.Duration // the greater of 4 s and Proof: that timeout if the leader or a voter is in another zone
	Stable   time.Duration // 2 s: how long a node must be up or down before voters change, or up before it owns blobs again
	Pair     time.Duration // 10 s: how long the number of voters may stay even
	Tick     time.Duration // 1 s: interval at which the leader reconciles the voters
	Alone    time.Duration // 30 s: how long a starting node waits for a leader before it serves without one
	LinkAge  time.Duration // 24 h: age at which an unused link may expire; HEAD hides it at half this age
	Compare  time.Duration // 10 min: delay of the first comparison of the members' states, and of the one after a mismatch
}

func (t Timing) withDefaults() Timing {
	for _, f := range []struct {
		field *time.Duration
		value time.Duration
	}{
		{&t.Election, 1500 * time.Millisecond},
		{&t.Commit, 5 * time.Second},
		{&t.Compare, 10 * time.Minute},
		{&t.Proof, time.Second},
		{&t.Far, max(t.Proof, 4*time.Second)},
		{&t.Stable, 2 * time.Second},
		{&t.Pair, 10 * time.Second},
		{&t.Tick, time.Second},
		{&t.Alone, 30 * time.Second},
		{&t.LinkAge, state.LinkAge},
	} {
		if *f.field == 0 {
			*f.field = f.value
		}
	}
	return t
}

// TagReads is the consistency mode for reads by tag and for lists.
type TagReads string

// The values of --tag-reads.
const (
	Linearizable TagReads = "linearizable" // confirm with the leader; if that fails, serve local data and report its maximum age
	Strict       TagReads = "strict"       // confirm with the leader, or fail with ErrUnavailable
	Local        TagReads = "local"        // serve local data immediately
)

// Policy is the retention policy of the mesh.
type Policy struct {
	UntaggedAfter time.Duration // retention of untagged manifests; 0 keeps them forever
}

// List is one page of results. More is true if another page follows.
type List[T any] struct {
	Freshness
	Items []T
	More  bool
}

// Put is a request to store a manifest and set its tags in one log entry.
type Put struct {
	Repo     string
	Tags     []string
	Manifest oci.Manifest
	Body     []byte // nil if the body exceeds InlineLimit and was stored as a blob first

	// Placed is the LogTime from before the body was stored as a blob. It is used only if Body is
	// nil.
	Placed time.Time

	// ImmutableTags is the subset of Tags that must not move. If one of them already points to
	// another manifest, nothing is stored.
	ImmutableTags []string

	// MovesFrom, if set, is the manifest that all of Tags must point to. Otherwise nothing is stored,
	// and the error is ErrConflict.
	MovesFrom digest.Digest

	// Keep lists further blobs that the repository must link. Like those of Manifest.Blobs, their
	// provisional links become permanent.
	Keep []digest.Digest

	// TagsSet, unless zero, marks Tags as copies that were first set at that time.
	TagsSet time.Time
}

// Status is the current state of the Raft server, for operators and metrics.
type Status struct {
	State       string // leader, follower, candidate, shutdown
	Leader      string // UUID, or "" while none is known
	Term        uint64
	Commit      uint64
	Applied     uint64
	LastContact time.Duration // time since the last contact with the leader; 0 on the leader
	Voters      []string      // UUIDs
	Replicas    []string      // UUIDs of the non-voters
	ReadRounds  uint64        // total read index rounds started by this node
	Proposals   uint64        // total entries proposed as leader
	Elections   uint64        // total elections won

	IsAbstaining bool // this node counts towards no quorum, even if it is one of Voters
}

// Cluster returns the identity and options of the mesh. It returns the zero value before this node
// has received them, and while a resync has no whole database.
func (c *Catalog) Cluster() Cluster {
	if c.resync.Load() != nil && !c.isWaitingWithState() {
		return Cluster{} // the access policy is not known yet
	}
	return c.state.Cluster()
}

// Members returns all members, alive or not, sorted by UUID.
func (c *Catalog) Members() []Member { return c.state.Members() }

// Status returns the current state of this node's Raft server.
func (c *Catalog) Status() Status {
	s := Status{
		State:      strings.ToLower(c.raft.State().String()),
		Leader:     c.leader(),
		Term:       c.raft.CurrentTerm(),
		Commit:     c.raft.CommitIndex(),
		Applied:    c.raft.AppliedIndex(),
		ReadRounds: c.readRounds.Load(),
		Proposals:  c.proposals.Load(),
		Elections:  c.elections.Load(),
	}
	s.Voters, s.Replicas = c.votersAndNonVoters()
	s.IsAbstaining = c.isAbstaining()
	if c.isSuspended() {
		s.State = "follower" // Raft itself cannot step down before its write has ended
	}
	if c.IsReadOnly() {
		s.State, s.Commit, s.Applied = "shutdown", c.state.Applied(), c.state.Applied()
	}
	if s.State != "leader" {
		heard := c.raft.LastContact()
		if heard.IsZero() {
			heard = c.openedAt
		}
		s.LastContact = time.Since(heard)
	}
	return s
}

// StepDown transfers leadership to another live voter, if this node is the leader and there is one.
// Call it before a planned stop, so that the others need not wait for an election timeout. Voters that
// the most members reach are tried first, among them those that are not slow, and then those in the
// preferred zones.
func (c *Catalog) StepDown(ctx context.Context) error {
	ctx, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return err
	}
	defer leave()
	alive := c.cfg.Alive()
	voters, _ := c.votersAndNonVoters()
	members := c.state.Members()
	ranked := newVoterPlan(c.state.Cluster(), members, voters).rankLiveVoters(members, voters, func(id string) bool { return slices.Contains(alive, id) })
	return c.transferLeadership(ctx, sortByReachAndSpeed(ranked, c.currentReachCounts(voters), c.slowMembers()))
}

// transferLeadership hands leadership to the first of voters that accepts it. It does nothing unless
// this node is the leader. Voters that lag or do not answer are skipped: Raft would block all writes
// until the target has caught up, and permanently if it is tried twice.
func (c *Catalog) transferLeadership(ctx context.Context, voters []string) error {
	// Over a slow leader's link, one round trip can exceed both the response timeout and the election
	// timeout, after which Raft abandons a transfer.
	var extraTimeout time.Duration
	if slices.Contains(c.slowMembers(), c.cfg.ID) {
		extraTimeout = 2 * c.cfg.Timing.Far
		c.updateVoteDurations(func(v *voteDurations) { v.reply = max(v.reply, c.cfg.Timing.Far) })
		defer c.forgetVoteReplies()
	}
	var errs []error
	for _, id := range without(voters, []string{c.cfg.ID}) {
		if c.raft.State() != raft.Leader {
			return nil
		}
		if !c.isMemberCaughtUp(ctx, id, c.responseTimeout(id)+extraTimeout) {
			errs = append(errs, fmt.Errorf("member %s has not caught up", id))
			continue
		}
		err := c.changeRaftConfig(ctx, "hand over leadership", id, func() raft.Future {
			return c.raft.LeadershipTransferToServer(raft.ServerID(id), raft.ServerAddress(id))
		})
		if err == nil {
			return nil
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// Applied returns the index of the last change visible to reads on this replica. Status.Applied may
// be higher.
func (c *Catalog) Applied() uint64 { return c.state.Applied() }

// AlwaysAlone reports whether the mesh has only ever had one member.
func (c *Catalog) AlwaysAlone() bool { return c.state.AlwaysAlone() }
