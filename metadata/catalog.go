package metadata

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// Catalog is this node's replica of the metadata, and its part in Raft. Open
// one per process; its methods may be called at any time from any goroutine.
type Catalog struct {
	cfg    Config
	bounds bounds
	log    *slog.Logger

	// Tasks and callers use raft; raft uses logs, state and streams. Close ends
	// them in that order.
	state   *state.State
	logs    *logStore
	snaps   *snapshotStore
	streams *streams
	trans   *transport
	raft    *raft.Raft
	tasks   *tasks

	futures sync.WaitGroup // goroutines that wait for raft's answers
	leaders watchers

	queued    atomic.Int64  // proposals that raft has not answered yet
	proposals atomic.Uint64 // ever
	elections atomic.Uint64 // that this node won, ever
	pulses    chan struct{} // capacity 1: a Barrier is due
	roster    chan struct{} // capacity 1: members or settings changed
	declaring chan struct{} // capacity 1: the same, for declareVote
	voting    chan struct{} // capacity 1: the voters are to be checked

	running  atomic.Pointer[raft.Raft] // raft, for functions that Raft may call before c.raft is set
	renewing atomic.Pointer[renewal]   // nil but while this node gets its metadata anew

	changing  sync.Mutex  // held while raft's configuration changes, or the state as a whole
	leaving   leaving     // members that are to lose their vote
	restoring atomic.Bool // a backup takes the state's place: no proposals
	told      []string    // members, when streams were last ended for some; tellMembers'

	asked  atomic.Uint64   // rounds, ever
	asking rounds[reading] // this node's reads -> leader
	proofs rounds[uint64]  // leader -> voters
	terms  struct {
		sync.Mutex
		of map[string]*rounds[uint64] // leader -> one voter
	}
	proof proof
	alone atomic.Bool // see ServesAlone

	expiry struct {
		sync.Mutex        // held during a pass
		next       []byte // where the next pass continues; nil is the beginning
	}

	clock clock

	opened time.Time
	once   sync.Once
	ended  error // of Close
}

// Config is what a Catalog needs from its node. All fields are required unless
// said otherwise.
type Config struct {
	Dir string // raft log, snapshots and state; created where absent
	ID  string // this node's UUID
	// Epoch of the mesh that this node names when it greets others; 0 while it
	// belongs to none. Open refuses metadata of another epoch, which a recovery
	// has replaced.
	Epoch Epoch

	// Listener yields raft streams of proven members of this mesh; it is the
	// Catalog's from the call of Open on, also where Open fails. Dial opens
	// such a stream to the member with this UUID, by whatever address it has
	// today.
	Listener net.Listener
	Dial     func(ctx context.Context, id string) (net.Conn, error)
	// Client sends requests to https://<member UUID>/..., proven both ways.
	Client *http.Client
	// Alive returns the UUIDs of members that gossip shows alive, this node included.
	Alive func() []string
	// OnMembers is told the members and settings after each change, from one
	// goroutine, and once before Open returns. It must not call the Catalog.
	OnMembers func([]Member, Cluster)
	// OnNamed, where not nil, is told each manifest that is stored or given a
	// tag, once this replica has it; and "" where settings, or more than can be
	// told, may have changed. It must neither block nor call the Catalog.
	OnNamed func(repo string, d digest.Digest)
	// Body reads the body of a manifest that is placed as a blob. It is called by
	// Expire alone.
	Body func(ctx context.Context, d digest.Digest) ([]byte, error)
	// Fatal is called at most once, when the disk hangs or fails a sync, or
	// the log holds what this version does not know: the process must end. It
	// must not call the Catalog, whose Close may wait for that disk.
	Fatal func(error)
	// OnCommit and OnLogged, where not nil, are told how long an entry took from its
	// proposal by this node to being committed and applied, and how long it took to
	// write entries to this node's log. They must not block.
	OnCommit, OnLogged func(time.Duration)
	// Now is the clock that log time is made of; nil is time.Now.
	Now func() time.Time

	// NoVote says that this node is to have no vote, and so never leads, while
	// another member can have one. The mesh heeds it once every member has the
	// feature level for that.
	NoVote bool

	TagReads TagReads // "" is Linearizable
	// OutAfter is how long a member may be down before it owns no blobs any more,
	// so that others make the copies that it held; 0 is 15 minutes.
	OutAfter time.Duration
	Timing   Timing
	Log      *slog.Logger // nil logs nothing
}

// Timing is for tests that cannot wait for a real mesh's patience. Zero fields
// take the defaults, which every node of a mesh should share.
type Timing struct {
	Election time.Duration // 1.5 s: silence of the leader before others stand, and of most voters before it steps down
	Commit   time.Duration // 5 s: raft's rounds on an idle mesh
	Proof    time.Duration // 1 s: how long a read waits to be proven current, and then the next are not made to
	Far      time.Duration // 4 s, or Proof where that is more: the same where the leader, or a voter, is in another zone
	Stable   time.Duration // 2 s: how long a node must be up, or down, before voters change, or it owns blobs again
	Pair     time.Duration // 10 s: how long an even number of voters may last
	Tick     time.Duration // 1 s: how often the leader looks at the voters
	Alone    time.Duration // 30 s: how long a node looks for a leader after its start before it serves without one
	LinkAge  time.Duration // 24 h: a link that is not used may expire then; half of it hides it from HEAD
}

func (t Timing) withDefaults() Timing {
	for _, f := range []struct {
		field *time.Duration
		value time.Duration
	}{
		{&t.Election, 1500 * time.Millisecond},
		{&t.Commit, 5 * time.Second},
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

// TagReads says how reads by tag, and lists, are answered.
type TagReads string

// The three ways of --tag-reads.
const (
	Linearizable TagReads = "linearizable" // proven current; where no proof is to be had, local state that says how old it may be
	Strict       TagReads = "strict"       // proven current, or ErrUnavailable
	Local        TagReads = "local"        // at once, as old as this replica
)

// Policy is what the mesh does with names by itself.
type Policy struct {
	UntaggedAfter time.Duration // a manifest without a tag may expire after this; 0 keeps it
}

// List is one page of an answer; More says that another page follows.
type List[T any] struct {
	Freshness
	Items []T
	More  bool
}

// Put is a manifest to be stored under its digest and tags in one entry.
type Put struct {
	Repo     string
	Tags     []string
	Manifest oci.Manifest
	Body     []byte // nil when larger than InlineLimit and placed as a blob before

	// LogTime from before Body was placed, where it was.
	Placed time.Time

	// Of Tags, those that may not move: one that names another manifest already
	// keeps all of it from being stored.
	ImmutableTags []string
}

// Status is the state of Raft at one moment, for operators and metrics.
type Status struct {
	State       string // leader, follower, candidate, shutdown
	Leader      string // UUID, or "" while none is known
	Term        uint64
	Commit      uint64
	Applied     uint64
	LastContact time.Duration // since the leader was last heard; 0 on the leader
	Voters      []string      // UUIDs
	Replicas    []string      // UUIDs of the non-voters
	ReadRounds  uint64        // leader rounds this node asked for, ever
	Proposals   uint64        // entries this node proposed as leader, ever
	Elections   uint64        // that this node won, ever
}

// Cluster returns the mesh's identity and what holds for all of it, zero before
// this node has heard of it, and while it fetches all of it anew.
func (c *Catalog) Cluster() Cluster {
	if c.renewing.Load() != nil {
		return Cluster{} // the access policy is not known yet
	}
	return c.state.Cluster()
}

// Members returns every member, alive or not, by UUID.
func (c *Catalog) Members() []Member { return c.state.Members() }

// Status returns where this node's part of raft stands.
func (c *Catalog) Status() Status {
	s := Status{
		State:      strings.ToLower(c.raft.State().String()),
		Leader:     c.leader(),
		Term:       c.raft.CurrentTerm(),
		Commit:     c.raft.CommitIndex(),
		Applied:    c.raft.AppliedIndex(),
		ReadRounds: c.asked.Load(),
		Proposals:  c.proposals.Load(),
		Elections:  c.elections.Load(),
	}
	s.Voters, s.Replicas = c.servers()
	if s.State != "leader" {
		heard := c.raft.LastContact()
		if heard.IsZero() {
			heard = c.opened
		}
		s.LastContact = time.Since(heard)
	}
	return s
}

// StepDown hands leadership to another voter that seems alive, if this node
// leads and there is one: before a planned stop, so that the others need not
// wait for an election. Voters of the zones where the lead belongs come first.
func (c *Catalog) StepDown(ctx context.Context) error {
	ctx, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return err
	}
	defer leave()
	alive := c.cfg.Alive()
	voters, _ := c.servers()
	return c.handOver(ctx, succession(c.state.Members(), voters, func(id string) bool { return slices.Contains(alive, id) }))
}

// handOver makes one of these voters lead, if this node does: the first that
// accepts. It skips a voter that is behind or does not answer: Raft would stop
// all writes until that one has caught up, and permanently if it is tried
// twice.
func (c *Catalog) handOver(ctx context.Context, voters []string) error {
	var errs []error
	for _, id := range without(voters, []string{c.cfg.ID}) {
		if c.raft.State() != raft.Leader {
			return nil
		}
		if !c.caughtUp(ctx, id, c.answerTime(id)) {
			errs = append(errs, fmt.Errorf("member %s has not caught up", id))
			continue
		}
		err := c.reconfigure(ctx, "hand over leadership", id, func() raft.Future {
			return c.raft.LeadershipTransferToServer(raft.ServerID(id), raft.ServerAddress(id))
		})
		if err == nil {
			return nil
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// Applied returns the index of the last change that reads of this replica see. Status.Applied
// may be ahead of that.
func (c *Catalog) Applied() uint64 { return c.state.Applied() }

// AlwaysAlone reports whether the mesh never had a second member.
func (c *Catalog) AlwaysAlone() bool { return c.state.AlwaysAlone() }
