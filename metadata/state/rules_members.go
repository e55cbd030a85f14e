package state

import (
	"slices"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// applyMemberConfig updates a member's Out, Draining, NoVote and Domain. It rejects a change that would
// leave no member owning blobs.
func (t *tx) applyMemberConfig(op *wire.Standing) (decision, error) {
	if !isValidName(op.Id, maxIDLen) || (op.GetDomain() != "" && !isValidName(op.GetDomain(), maxIDLen)) {
		return decision{verdict: badRequest}, nil
	}
	var m *Member
	hasOtherOwner := false
	err := t.eachMember(func(o Member) error {
		if o.ID == op.Id {
			m = &o
		} else if o.Owns() {
			hasOtherOwner = true
		}
		return nil
	})
	if err != nil {
		return decision{}, err
	}
	if m == nil {
		return decision{verdict: notMember}, nil
	}
	owned := m.Owns()
	if op.Out != nil {
		m.Out = *op.Out
	}
	if op.Draining != nil {
		m.Draining = *op.Draining
	}
	if op.NoVote != nil {
		m.NoVote = *op.NoVote
	}
	if op.Domain != nil {
		m.Domain = *op.Domain
	}
	if owned && !m.Owns() && !hasOtherOwner {
		return decision{verdict: lastOwner}, nil
	}
	t.membersChanged = true
	return decision{}, t.batch.Set(memberKey(op.Id), memberRecord{Member: *m}.encode(), nil)
}

// checkRemovable rejects removing the last owner of blobs if another member with weight is draining. The
// draining members would have no node to hand their blobs to, and would leave with all the data; cancelling
// one drain allows the removal. Otherwise even the last owner may be removed, because it may be dead: members
// that are out own blobs again when they return, and members without weight never owned any.
func (t *tx) checkRemovable(id string) (verdict, error) {
	owned := false
	hasOtherOwner := false
	hasDraining := false
	err := t.eachMember(func(m Member) error {
		switch {
		case m.ID == id:
			owned = m.Owns()
		case m.Owns():
			hasOtherOwner = true
		case m.Draining && m.Weight > 0:
			hasDraining = true
		}
		return nil
	})
	if owned && !hasOtherOwner && hasDraining {
		return othersDraining, err
	}
	return accepted, err
}

// applyRecover starts a new epoch and removes all members that are not in op.Keep. The proposer
// picks an epoch that no other recovery uses.
func (t *tx) applyRecover(op *wire.Recover) (decision, error) {
	if t.cluster.ID == "" || Epoch(op.Epoch) <= t.cluster.Epoch {
		return decision{verdict: notLaterEpoch}, nil
	}
	var removed []string
	kept := 0
	err := t.eachMember(func(m Member) error {
		if slices.Contains(op.Keep, m.ID) {
			kept++
		} else {
			removed = append(removed, m.ID)
		}
		return nil
	})
	if err != nil {
		return decision{}, err
	}
	if kept == 0 || kept != len(op.Keep) { // op.Keep must list only members, each once
		return decision{verdict: notMember}, nil
	}
	for _, id := range removed {
		if err := t.batch.Set(memberKey(id), memberRecord{removed: true}.encode(), nil); err != nil {
			return decision{}, err
		}
	}
	t.cluster.Epoch = Epoch(op.Epoch)
	t.membersChanged = true
	return decision{}, t.batch.Set([]byte{keyCluster}, encodeCluster(t.cluster), nil)
}

// eachMember calls fn for every member in ID order, skipping removed ones.
func (t *tx) eachMember(fn func(Member) error) error {
	return scanPrefix(t.batch, []byte{keyMember}, func(id, v []byte) (bool, error) {
		m, err := decodeMember(string(id), v)
		if err == nil && !m.removed {
			err = fn(m.Member)
		}
		return true, err
	})
}
