package metadata

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// With Cluster.SurviveZone, a change of a manifest or tag is confirmed only when its entry is on the
// disk of a member outside the leader's zone. If the voters are spread over zones, the commit implies
// that. Otherwise the write waits for Raft's replication, which is already under way. The member need
// not know that the entry is committed, because a recovery applies its whole log.

const (
	secondZonePath = "/metadata/secondzone"
	// secondZoneTimeout limits the wait for a second zone after the commit.
	secondZoneTimeout = 30 * time.Second
	// secondZoneDownPeriods is how long a write waits while gossip shows no other zone, in multiples of
	// Timing.Stable. It covers the restart of a zone's only node.
	secondZoneDownPeriods = 5
)

const secondZoneAdvice = "If the other zone is lost, run flotilla settings set survive node to accept pushes in one zone, unless that zone has taken over"

var (
	errSecondZoneDown = oci.ErrUnavailable.Because("changes must be stored in two zones, but no node of a second zone is up. %s", secondZoneAdvice)
	errSecondZoneLags = oci.ErrUnavailable.Because("the change took effect, but is not acknowledged, because no node of a second zone has stored it yet: try again. %s", secondZoneAdvice)
)

type singleZoneKey struct{}

// WithSingleZone returns a context whose writes do not wait for a second zone. It is for content that
// can be fetched again, and that must stay available while other zones are down.
func WithSingleZone(ctx context.Context) context.Context {
	return context.WithValue(ctx, singleZoneKey{}, true)
}

// mustSurviveZone reports whether cmd must be stored in two zones when Cluster.SurviveZone is set. Links need
// not wait, because they precede their manifest in the log. Settings never wait, so that the operator can
// disable SurviveZone while a zone is down.
func mustSurviveZone(ctx context.Context, cmd *wire.Command) bool {
	switch cmd.Op.(type) {
	case *wire.Command_Manifest, *wire.Command_Promote, *wire.Command_Tags, *wire.Command_Untag, *wire.Command_Unmanifest, *wire.Command_Deletion,
		*wire.Command_Undelete:
		return ctx.Value(singleZoneKey{}) == nil
	}
	return false
}

// secondZoneMembers returns the members whose logs count as a copy in a second zone: those outside the
// leader's zone that have a weight or may vote. isRequired is false if SurviveZone is off, or if the log
// records blob owners in fewer than two zones. Gossip is not consulted, so a cut link does not lift the
// requirement.
func (c *Catalog) secondZoneMembers(leader string) (ids []string, isRequired bool) {
	roster := c.state.Agreed()
	if !roster.Cluster.SurviveZone || countZones(roster.Members, Member.Owns) < 2 {
		return nil, false
	}
	at := slices.IndexFunc(roster.Members, func(m Member) bool { return m.ID == leader })
	for _, m := range roster.Members {
		if at >= 0 && m.Zone != roster.Members[at].Zone && (m.Weight > 0 || !m.NoVote) {
			ids = append(ids, m.ID)
		}
	}
	return ids, true
}

// CheckSecondZone returns ErrUnavailable if changes must be stored in two zones, and gossip shows no
// member up outside the leader's zone. It returns nil while no leader is known.
func (c *Catalog) CheckSecondZone() error {
	leader := c.leader()
	ids, isRequired := c.secondZoneMembers(leader)
	if !isRequired || leader == "" || slices.ContainsFunc(c.cfg.Alive(), func(id string) bool { return slices.Contains(ids, id) }) {
		return nil
	}
	return errSecondZoneDown
}

// awaitSecondZoneUp waits briefly for a second zone to be available, as reported by CheckSecondZone. Call it
// before proposing a change, so that a change that cannot be confirmed does not take effect.
func (c *Catalog) awaitSecondZoneUp(ctx context.Context) error {
	deadline := time.Now().Add(secondZoneDownPeriods * c.cfg.Timing.Stable)
	for {
		if err := c.CheckSecondZone(); err == nil || ctx.Err() != nil || time.Now().After(deadline) {
			return err
		}
		backoff.Sleep(ctx, c.cfg.Timing.Stable/10)
	}
}

// awaitStoredInSecondZone waits until the entry at index is stored in two zones, or until that is no longer
// required. This node must have applied the entry. Any leader can confirm it, because every leader stores all
// committed entries.
func (c *Catalog) awaitStoredInSecondZone(ctx context.Context, index uint64) error {
	ctx, cancel := context.WithTimeout(ctx, secondZoneTimeout)
	defer cancel()
	for ctx.Err() == nil {
		leader := c.leader()
		ids, isRequired := c.secondZoneMembers(leader)
		if !isRequired || slices.Contains(ids, c.cfg.ID) || c.leaderConfirmsSecondZone(ctx, leader, index) {
			return nil
		}
		if c.awaitSecondZoneUp(ctx) != nil {
			break
		}
		backoff.Sleep(ctx, 20*time.Millisecond) // the leader may be unknown, or refuse at once
	}
	return errSecondZoneLags
}

type storedMessage struct {
	Stored bool `json:"stored"`
}

// leaderConfirmsSecondZone asks leader, which may be this node, to wait until a member of another zone
// acknowledges the entry at index. It reports whether the leader confirmed that.
func (c *Catalog) leaderConfirmsSecondZone(ctx context.Context, leader string, index uint64) bool {
	switch leader {
	case "":
		return false
	case c.cfg.ID:
		return c.awaitSecondZoneAck(ctx, index)
	}
	body, err := json.Marshal(indexMessage{index})
	if err != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	var out storedMessage
	return c.post(ctx, leader, secondZonePath, bytes.NewReader(body), &out) == nil && out.Stored
}

func (c *Catalog) serveSecondZoneAck(ctx context.Context, body []byte) (any, error) {
	var in indexMessage
	if err := json.Unmarshal(body, &in); err != nil {
		return nil, oci.ErrUnsupported.Because("unreadable request").Wrap(err)
	}
	return storedMessage{c.awaitSecondZoneAck(ctx, in.Index)}, nil
}

// awaitSecondZoneAck runs on the leader, and reports whether a member of another zone acknowledges the
// committed entry at index within Timing.Stable.
func (c *Catalog) awaitSecondZoneAck(ctx context.Context, index uint64) bool {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timing.Stable)
	defer cancel()
	// Acknowledgements of a term before the entry was applied here may be for another entry at index.
	if c.state.WaitApplied(ctx, index) != nil {
		return false
	}
	term := c.raft.CurrentTerm()
	ids, _ := c.secondZoneMembers(c.cfg.ID)
	return c.trans.AwaitStored(ctx, ids, term, index)
}
