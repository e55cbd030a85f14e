package metadata

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// Removing a member takes three steps, because other nodes reject its connections as soon as the
// removal is applied. First it gives up its roles: a leader transfers leadership, and a voter is
// demoted and, if possible, replaced by the usual rules. Then a log entry removes it. Finally it is
// removed from the Raft configuration. Dead members are removed the same way.

// Remove removes a member permanently. Its ID can never be reused, but its name can. Remove returns
// ErrDenied if id is not a member, or is the only one.
func (c *Catalog) Remove(ctx context.Context, id string) error {
	if !isMember(c.state.Members(), id) {
		if err := c.catchUpAcrossElection(ctx); err != nil {
			return fmt.Errorf("remove member: %w", err)
		}
		if !isMember(c.state.Members(), id) {
			return fmt.Errorf("remove member: %w", state.ErrNotMember)
		}
	}
	op := &wire.Member{Id: id, Removed: true}
	_, err := c.write(ctx, &wire.Command{Op: &wire.Command_Member{Member: op}})
	return wrapWrite("remove member", err)
}

// WasRemoved reports whether id belonged to a member that has been removed, according to the local
// replica.
func (c *Catalog) WasRemoved(id string) (bool, error) {
	removed, err := c.state.WasRemoved(id)
	return removed, wrapReadError("member", err)
}

// HasRejoined reports whether the node id of another epoch has joined this one: under its name and a new ID, or as the member
// that it still is.
func (c *Catalog) HasRejoined(id, name string) bool {
	return slices.ContainsFunc(c.Members(), func(m Member) bool {
		return m.Name == name && (m.ID != id || slices.Contains(c.cfg.Alive(), m.ID))
	})
}

func isMember(members []Member, id string) bool {
	return slices.ContainsFunc(members, func(m Member) bool { return m.ID == id })
}

// demotionTTL is how long a requested demotion lasts unless it is requested again.
const demotionTTL = 10 * time.Second

// pendingDemotions is the set of members that must temporarily not vote, each with an expiry time.
type pendingDemotions struct {
	mu    sync.Mutex
	until map[string]time.Time
}

func (l *pendingDemotions) add(id string, until time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.until == nil {
		l.until = make(map[string]time.Time)
	}
	l.until[id] = until
}

// clear cancels all demotions. A removal in progress adds its member again on the next retry.
func (l *pendingDemotions) clear() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.until = nil
}

// excludeFrom returns members without those that have an unexpired demotion.
func (l *pendingDemotions) excludeFrom(members []Member, now time.Time) []Member {
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, until := range l.until {
		if now.After(until) {
			delete(l.until, id)
		}
	}
	return slices.DeleteFunc(slices.Clone(members), func(m Member) bool {
		_, leaves := l.until[m.ID]
		return leaves
	})
}

// prepareRemoval returns nil if member id can be removed now. If it is still a voter, prepareRemoval
// requests its demotion and returns ErrUnavailable, so that the proposer retries. It runs on the
// leader.
func (c *Catalog) prepareRemoval(id string) error {
	if members := c.state.Members(); len(members) == 1 && isMember(members, id) {
		return oci.ErrDenied.Because("this is the only member")
	}
	if voters, _ := c.votersAndNonVoters(); !slices.Contains(voters, id) {
		return nil
	}
	c.demotions.add(id, time.Now().Add(demotionTTL))
	backoff.Wake(c.reconcileDue)
	return oci.ErrUnavailable.Because("the member is still a voter, and the mesh needs its vote for now")
}

// nextServerToRemove returns a non-voter that stopped being a member at least delay ago, or "".
// During the delay Raft still replicates to it, so that it learns of its removal.
func (t *reconcileState) nextServerToRemove(members []Member, nonVoters []string, now time.Time, delay time.Duration) string {
	for _, id := range nonVoters {
		since, known := t.removedSince[id]
		switch {
		case isMember(members, id):
			delete(t.removedSince, id)
		case !known:
			t.removedSince[id] = now
		case now.Sub(since) >= delay:
			return id
		}
	}
	return ""
}

// removeRaftServer removes a former member from the Raft configuration, and closes its connections.
func (c *Catalog) removeRaftServer(ctx context.Context, id string) error {
	err := c.changeRaftConfig(ctx, "remove from Raft", id, func() raft.Future {
		return c.raft.RemoveServer(raft.ServerID(id), 0, enqueueTimeout)
	})
	if err == nil {
		c.trans.Disconnect(func(to string) bool { return to == id })
	}
	return err
}

// disconnectRemovedMembers closes the Raft connections of members that were removed since the last call. The
// leader keeps its outbound connections until removeRaftServer, so that those members learn of their removal.
// It is not safe for concurrent use.
func (c *Catalog) disconnectRemovedMembers(members []Member) {
	var ids []string
	for _, m := range members {
		ids = append(ids, m.ID)
	}
	gone := without(c.lastMemberIDs, ids)
	c.lastMemberIDs = ids
	if len(gone) == 0 {
		return
	}
	leads := c.raft.State() == raft.Leader
	c.trans.Disconnect(func(to string) bool { return slices.Contains(gone, to) && !leads })
}
