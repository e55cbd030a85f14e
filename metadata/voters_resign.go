package metadata

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// An orchestrator that shrinks a mesh without a drain stops several nodes at once. If they held most
// votes, the quorum would go with them. So a node that is about to stop offers its vote to a member
// that stays.

// resignPath is the leader's route for that offer.
const resignPath = "/metadata/resign"

type resignMessage struct {
	ID string `json:"id"` // UUID of the member that is about to stop
}

// Resign asks the leader to do without this node's vote, if another member can take it. It repeats the
// request until ctx ends, because a new leader does not know of it. Refusals are normal, and ignored.
func (c *Catalog) Resign(ctx context.Context) {
	body, _ := json.Marshal(resignMessage{c.cfg.ID}) // a string always encodes
	for ; ctx.Err() == nil; backoff.Sleep(ctx, c.cfg.Timing.Stable/8) {
		var err error
		if leader := c.leader(); leader == c.cfg.ID {
			_, err = c.serveResign(ctx, body)
		} else if leader != "" {
			err = c.post(ctx, leader, resignPath, bytes.NewReader(body), nil)
		}
		if err != nil {
			c.log.Debug("the leader does not release this node from voting", "reason", err)
		}
	}
}

// serveResign keeps a member from voting for demotionTTL, unless that would weaken the quorum or move
// votes between zones. It runs on the leader.
func (c *Catalog) serveResign(_ context.Context, body []byte) (any, error) {
	var in resignMessage
	if err := json.Unmarshal(body, &in); err != nil {
		return nil, oci.ErrUnsupported.Because("unreadable request").Wrap(err)
	}
	c.resignMu.Lock()
	defer c.resignMu.Unlock()
	members := c.state.Members()
	now := time.Now()
	if c.leader() != c.cfg.ID || !isMember(members, in.ID) {
		return nil, oci.ErrUnavailable.Because("this node is not the leader of that member")
	}
	alive := make(map[string]bool)
	for _, id := range c.writableMembers() {
		alive[id] = true
	}
	voters, _ := c.votersAndNonVoters()
	voters = append([]string{c.cfg.ID}, without(voters, []string{c.cfg.ID})...)
	staying := slices.DeleteFunc(c.demotions.excludeFrom(members, now), func(m Member) bool { return m.ID == in.ID })
	cluster := c.state.Cluster()
	if len(staying) == 0 || !areVotersEquivalent(members, pickVoters(cluster, members, alive, voters), pickVoters(cluster, staying, alive, voters), alive) {
		return nil, oci.ErrUnavailable.Because("no other member can take the vote")
	}
	c.demotions.add(in.ID, now.Add(demotionTTL))
	backoff.Wake(c.reconcileDue)
	return in, nil
}

// areVotersEquivalent reports whether next has as many voters in each zone as current. Only members of next
// that are alive and may vote are counted.
func areVotersEquivalent(members []Member, current, next []string, alive map[string]bool) bool {
	var before, after []string
	for _, m := range members {
		if slices.Contains(current, m.ID) {
			before = append(before, m.Zone)
		}
		if slices.Contains(next, m.ID) && alive[m.ID] && !m.NoVote {
			after = append(after, m.Zone)
		}
	}
	slices.Sort(before)
	slices.Sort(after)
	return slices.Equal(before, after)
}
