package metadata

import (
	"context"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// This file decides which members own blobs. The leader marks a member as out after a long outage,
// so that others replace its copies, and clears the mark when it returns. A member that is to be
// removed is drained first: it then owns nothing, but others can still fetch the blobs that it
// holds.

// Drain starts or cancels draining a member. A draining member owns no blobs, so its copies move to
// other members. Drain returns ErrDenied if id is not a member, or if no other member would own
// blobs.
func (c *Catalog) Drain(ctx context.Context, id string, on bool) error {
	_, err := c.write(ctx, newStandingCommand(&wire.Standing{Id: id, Draining: &on}))
	return wrapWrite("drain member", err)
}

func newStandingCommand(op *wire.Standing) *wire.Command {
	return &wire.Command{Version: 1, Op: &wire.Command_Standing{Standing: op}}
}

// nextOwnershipChange returns one member to mark as out, or as no longer out. isUp and isDown report
// whether a member has been up, or down, for long enough.
//
// Blobs should move when a machine is lost, but not when a link is down. So the remaining owners
// must be enough for the number of copies, and be most of the members or of the failure domains. A zone of
// two or more members keeps one owner, even if all are down. A member without weight may still store
// blobs pinned in its zone, so it is marked as out if another member of the zone is up to take over.
func nextOwnershipChange(members []Member, isUp, isDown func(id string) bool, replicas int) (id string, out, ok bool) {
	owners := 0
	zone := make(map[string]int)
	zoneOwners := make(map[string]int)
	for _, m := range members {
		if m.Out && isUp(m.ID) {
			return m.ID, false, true
		}
		if m.Draining || m.Weight == 0 {
			continue
		}
		zone[m.Zone]++
		if m.Owns() {
			owners++
			zoneOwners[m.Zone]++
		}
	}
	for _, m := range members {
		switch {
		case m.Weight == 0 && !m.Out && !m.Draining && isDown(m.ID) && slices.ContainsFunc(members, func(o Member) bool {
			return o.Zone == m.Zone && !o.Draining && !isDown(o.ID) && isUp(o.ID)
		}):
			return m.ID, true, true
		case !m.Owns() || !isDown(m.ID):
		case owners <= replicas:
		case !keepsMajorityWithout(members, m.ID):
		case zone[m.Zone] > 1 && zoneOwners[m.Zone] == 1:
		default:
			return m.ID, true, true
		}
	}
	return "", false, false
}

// keepsMajorityWithout reports whether the owners other than id are more than half of the members that have a weight
// and are not draining, or are in more than half of their failure domains. Weights do not count: one large disk
// that is down is no sign of a broken link.
func keepsMajorityWithout(members []Member, id string) bool {
	all := slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return m.Draining || m.Weight == 0 })
	remaining := slices.DeleteFunc(slices.Clone(all), func(m Member) bool { return m.Out || m.ID == id })
	return 2*len(remaining) > len(all) || 2*countFailureDomains(remaining) > countFailureDomains(all)
}

func countFailureDomains(members []Member) int {
	unnamed := 0
	type domain struct{ zone, name string }
	named := map[domain]bool{}
	for _, m := range members {
		if m.Domain == "" {
			unnamed++
		} else {
			named[domain{m.Zone, m.Domain}] = true
		}
	}
	return unnamed + len(named)
}

// ListAwaitingRemoval returns the members that are down and will never be marked as out, although others could
// replace their copies. These stay missing until the members return or are removed.
func ListAwaitingRemoval(members []Member, cluster Cluster, isDown func(id string) bool) []Member {
	members = slices.Clone(members)
	isUp := func(id string) bool { return !isDown(id) }
	for {
		id, out, ok := planOwnershipChange(members, cluster, isUp, isDown)
		if !ok {
			break
		}
		members[slices.IndexFunc(members, func(m Member) bool { return m.ID == id })].Out = out
	}
	if countMembers(members, Member.Owns) <= cluster.Replicas { // every owner has every blob already
		return nil
	}
	return slices.DeleteFunc(members, func(m Member) bool { return !m.Owns() || isUp(m.ID) })
}

// planOwnershipChange is nextOwnershipChange, followed by the rule for a mesh that must survive a zone.
func planOwnershipChange(members []Member, cluster Cluster, isUp, isDown func(id string) bool) (id string, out, ok bool) {
	id, out, ok = nextOwnershipChange(members, isUp, isDown, cluster.Replicas)
	if !ok && cluster.SurviveZone {
		id, ok = nextOwnerOfLostZone(members, isUp, isDown)
		out = true
	}
	return id, out, ok
}

// nextOwnerOfLostZone returns the next owner to mark as out when all owners outside one zone are down. Once
// all those owners are out, pushes no longer wait for a second zone (Cluster.SurviveZone), and the remaining
// zone replaces their copies. The remaining zone must have two live owners, because a push needs two copies.
func nextOwnerOfLostZone(members []Member, isUp, isDown func(id string) bool) (id string, ok bool) {
	remaining := slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return !m.Owns() || isDown(m.ID) })
	if countZones(remaining, nil) != 1 || countMembers(remaining, func(m Member) bool { return isUp(m.ID) }) < 2 {
		return "", false
	}
	for _, m := range members {
		if m.Owns() && m.Zone != remaining[0].Zone {
			return m.ID, true
		}
	}
	return "", false
}

// reconcileOwnership proposes at most one ownership change: it marks a member that has been down for
// Config.OutAfter as out, or lets a member that is back own blobs again. Outages are measured only from this
// node's election as leader.
func (c *Catalog) reconcileOwnership(ctx context.Context, t *reconcileState, members []Member, now time.Time) (changed bool, err error) {
	isUp := func(id string) bool { return t.hasBeenInStateFor(id, true, now, c.cfg.Timing.Stable) }
	isDown := func(id string) bool { return t.hasBeenInStateFor(id, false, now, c.cfg.OutAfter) }
	id, out, ok := planOwnershipChange(members, c.state.Cluster(), isUp, isDown)
	if !ok {
		return false, nil
	}
	cmd := newStandingCommand(&wire.Standing{Id: id, Out: &out})
	if c.checkFeatureLevel(cmd) != nil {
		return false, nil
	}
	what := "let the member own blobs again"
	if out {
		what = "stop the member from owning blobs"
	}
	at := slices.IndexFunc(members, func(m Member) bool { return m.ID == id }) // always found, because id comes from members
	c.log.Info(what, "member", members[at].Name, "id", id, "zone", members[at].Zone)
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	done, err := c.proposeAsLeader(ctx, cmd)
	if err == nil {
		err = done.err()
	}
	return true, wrapWrite(what, err)
}

// syncMemberConfigLoop keeps this node's member record in line with Config.NoVote and Config.Domain,
// and retries failed writes. It checks at startup and whenever the members change, which includes a
// rise of the feature level.
func (c *Catalog) syncMemberConfigLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.standingCheckDue:
		}
		for op := c.pendingMemberConfigUpdate(); op != nil && ctx.Err() == nil; op = c.pendingMemberConfigUpdate() {
			if _, err := c.write(ctx, newStandingCommand(op)); err != nil {
				backoff.Sleep(ctx, c.cfg.Timing.Stable)
			}
		}
	}
}

// pendingMemberConfigUpdate returns the update that brings this node's member record in line with
// Config.NoVote and Config.Domain. It returns nil if nothing differs, if this node is not a member, or
// during an upgrade.
func (c *Catalog) pendingMemberConfigUpdate() *wire.Standing {
	members := c.state.Members()
	at := slices.IndexFunc(members, func(m Member) bool { return m.ID == c.cfg.ID })
	if at < 0 || c.CheckUpgraded() != nil {
		return nil
	}
	op := &wire.Standing{Id: c.cfg.ID}
	if members[at].NoVote != c.cfg.NoVote {
		op.NoVote = &c.cfg.NoVote
	}
	if members[at].Domain != c.cfg.Domain {
		op.Domain = &c.cfg.Domain
	}
	if op.NoVote == nil && op.Domain == nil {
		return nil
	}
	return op
}
