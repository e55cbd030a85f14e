package compare

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

const (
	// roundInterval is the time between rounds while all agree. In a round, each member reads its whole state.
	roundInterval = 6 * time.Hour
	// requestTimeout limits the announcement and the verdict, and hashTimeout the wait for a member's hash.
	requestTimeout = 30 * time.Second
	hashTimeout    = 10 * time.Minute
)

// Config connects a Checker to its replica. All fields are required.
type Config struct {
	ID     string
	State  *state.State
	Client *http.Client // sends requests to other members
	Log    *slog.Logger
	// FirstDelay is the time from a start to the first round, and from a new finding to the next.
	FirstDelay time.Duration

	IsLeader func() bool
	Voters   func() []string
	Alive    func() []string
	// Commit commits a command with requestID that changes nothing.
	Commit func(ctx context.Context, requestID string) error
	// Start runs a task in a goroutine that the replica owns. It returns false once the replica is closed.
	Start func(task func(context.Context)) bool
	// Replace makes this node replace its metadata with that of the others.
	Replace func(cause error)
}

// Checker runs the rounds while its node leads, and takes part in those of other leaders.
type Checker struct {
	cfg Config

	mu      sync.Mutex
	pending *pendingHash // of the latest round that was announced; nil before the first
	last    verdict
	delay   time.Duration // from last to the next round
	dueAt   time.Time
}

// New returns a Checker that starts no round until Run is called.
func New(cfg Config) *Checker { return &Checker{cfg: cfg} }

// Run starts the rounds that are due, until ctx ends.
func (c *Checker) Run(ctx context.Context) {
	for backoff.Sleep(ctx, c.cfg.FirstDelay) {
		if !c.cfg.IsLeader() || !c.isDue() || len(c.cfg.Alive()) < 2 {
			continue
		}
		if err := c.RunRound(ctx); err != nil && ctx.Err() == nil {
			c.cfg.Log.Warn("cannot compare the members' metadata", "error", err)
		}
	}
}

func (c *Checker) isDue() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !time.Now().Before(c.dueAt)
}

// RunRound compares the states of all live members once.
func (c *Checker) RunRound(ctx context.Context) error {
	names := c.listNames()
	alive := c.cfg.Alive()
	others := slices.DeleteFunc(slices.Sorted(maps.Keys(names)), func(id string) bool {
		return id == c.cfg.ID || !slices.Contains(alive, id)
	})
	round := message{RequestID: rand.Text(), Level: state.FeatureLevel}
	send := func(step step, v verdict, timeout time.Duration) []peer.Answer[string, reply] {
		m := round
		m.Step = step
		m.Verdict = v
		answers, _ := peer.Gather(ctx, others, nil, timeout, func(ctx context.Context, id string) (reply, error) {
			return c.callMember(ctx, id, m)
		})
		return answers
	}

	previous := c.lastVerdict()
	for _, answer := range send(stepAnnounce, verdict{}, requestTimeout) {
		if answer.Value.Last.Index > previous.Index { // this node has restarted, or missed a round
			previous = answer.Value.Last
		}
	}
	c.expectHash(round.RequestID)
	if err := c.cfg.Commit(ctx, round.RequestID); err != nil {
		return err
	}
	own, err := c.awaitHash(ctx, round.RequestID)
	if err != nil {
		return err
	}
	sums := map[string]string{c.cfg.ID: own.Sum}
	for _, answer := range send(stepCollect, verdict{}, hashTimeout) {
		if answer.Value.Hash.Index == own.Index { // a retried command is in the log twice
			sums[answer.Member] = answer.Value.Hash.Sum
		}
	}
	v := decide(sums, c.cfg.Voters(), previous.withoutRemoved(names))
	v.Index = own.Index
	c.cfg.Log.Info("compared the members' metadata", "index", v.Index, "compared", len(sums), "members", len(names), "equal", v.isClean())
	send(stepConclude, v, requestTimeout)
	c.acceptVerdict(round.RequestID, v) // last, because it ends an outvoted leader
	return nil
}

func (c *Checker) lastVerdict() verdict {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.last
}

// listNames returns the names of all members by ID.
func (c *Checker) listNames() map[string]string {
	names := map[string]string{}
	for _, m := range c.cfg.State.Members() {
		names[m.ID] = m.Name
	}
	return names
}

// Warnings describes the findings of the last round.
func (c *Checker) Warnings() (lines []string) {
	names := c.listNames()
	v := c.lastVerdict().withoutRemoved(names)
	for _, id := range slices.Concat(v.Outvoted, v.Unconfirmed) {
		lines = append(lines, fmt.Sprintf("the metadata of %s differed from that of the majority; "+
			"the node replaces it, and the next comparison confirms that", names[id]))
	}
	var groups []string
	for _, ids := range v.Groups {
		var group []string
		for _, id := range ids {
			group = append(group, names[id])
		}
		slices.Sort(group)
		groups = append(groups, strings.Join(group, ", "))
	}
	if len(groups) > 0 {
		slices.Sort(groups)
		lines = append(lines, "the members' metadata differs, and nothing is replaced without a majority: "+strings.Join(groups, " against "))
	}
	return lines
}
