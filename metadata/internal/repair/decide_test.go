package repair

import (
	"testing"
)

func TestDecide(t *testing.T) {
	if got := decide(facts{hasSeed: true, isUnreadable: true}); got != Keep {
		t.Errorf("without damage: %v", got)
	}
	for _, row := range []struct {
		name                         string
		facts                        facts
		soleVoter, follower, unknown Action
	}{
		{"the log continues the base", facts{}, Mend, Mend, Mend},
		{"a seed is the last resort", facts{hasSeed: true}, Mend, Mend, Mend},
		{"applied entries are damaged", facts{needsSnapshot: true, hasConfiguration: true}, Mend, Mend, Mend},
		{"the voters may be among them", facts{needsSnapshot: true, isSalvageWhole: true}, RebuildLog, Refetch, Stop},
		{"the state has the lost tail", facts{isTailLost: true, isSalvageWhole: true}, RebuildLog, Refetch, Stop},
		{"another member may have the lost tail", facts{isTailLost: true}, Stop, Refetch, Stop},
		{"nobody has the lost tail", facts{isTailLost: true, isOnlyMember: true, hasSeed: true}, RebuildLog, Refetch, Reseed},
		{"both stores are damaged", facts{hasGapAfterBase: true, hasConfiguration: true}, Stop, Refetch, Stop},
		{"both stores of a site are damaged", facts{hasGapAfterBase: true, hasSeed: true}, Reseed, Refetch, Reseed},
		{"only gossip remembers other members", facts{isTailLost: true, hasPeers: true}, Stop, Refetch, Refetch},
		{"a site has had other members", facts{isTailLost: true, hasPeers: true, hasSeed: true}, Reseed, Refetch, Reseed},
		{"all stores are deleted", facts{isTailLost: true, isDeleted: true}, Refetch, Refetch, Refetch},
		{"a non-voter has a copy", facts{hasGapAfterBase: true, hasReplicas: true}, Refetch, Refetch, Refetch},
		{"it has just joined", facts{isTailLost: true, hasReplicas: true, isOnlyMember: true, hasSeed: true}, Refetch, Refetch, Refetch},
		{"it is not needed", facts{isTailLost: true, hasReplicas: true, isSalvageWhole: true}, RebuildLog, Refetch, Stop},
		{"diverged stores need it", facts{isDiverged: true, hasReplicas: true, isSalvageWhole: true}, Refetch, Refetch, Refetch},
		{"the stores have diverged", facts{isDiverged: true, isSalvageWhole: true, isOnlyMember: true}, Stop, Refetch, Stop},
	} {
		for role, want := range map[role]Action{roleSoleVoter: row.soleVoter, roleFollower: row.follower, roleUnknown: row.unknown} {
			f := row.facts
			f.role = role
			f.hasDamage = true
			f.isRefetchBegun = true
			if got := decide(f); got != want {
				t.Errorf("%s, in role %d: action %d, want %d", row.name, role, got, want)
			}
		}
	}
}

func TestDecideKeepsWhatMayBeTheBestCopy(t *testing.T) {
	for _, row := range []struct {
		name                         string
		facts                        facts
		soleVoter, follower, unknown Action
	}{
		{"no source is confirmed", facts{isTailLost: true, hasReplicas: true}, Wait, Wait, Wait},
		{"the stores have diverged", facts{isDiverged: true}, Stop, Wait, Stop},
		{"nothing is left to keep", facts{isTailLost: true, isDeleted: true}, Refetch, Refetch, Refetch},
		{"a read of the database has failed", facts{isUnreadable: true}, Stop, Wait, Stop},
		{"a read of the log has failed", facts{isUnreadable: true, isTailLost: true, isSalvageWhole: true}, Stop, Wait, Stop},
		{"and members have copies", facts{isUnreadable: true, isTailLost: true, hasReplicas: true}, Stop, Wait, Stop},
		{"and the source is confirmed", facts{isUnreadable: true, isDiverged: true, isRefetchBegun: true}, Stop, Refetch, Stop},
		{"a read has failed during a resync", facts{isUnreadable: true, isRefetchBegun: true}, Stop, Stop, Stop},
		{"a bad sector in the database", facts{isUnreadable: true, isLongUnreadable: true}, Mend, Mend, Mend},
		{"one in applied entries", facts{isUnreadable: true, isLongUnreadable: true, isTailLost: true, isSalvageWhole: true, hasSeed: true}, RebuildLog, Wait, Stop},
		{"one in the last entries", facts{isUnreadable: true, isLongUnreadable: true, isTailLost: true, isOnlyMember: true, hasSeed: true}, Stop, Wait, Stop},
	} {
		for role, want := range map[role]Action{roleSoleVoter: row.soleVoter, roleFollower: row.follower, roleUnknown: row.unknown} {
			f := row.facts
			f.role = role
			f.hasDamage = true
			if got := decide(f); got != want {
				t.Errorf("%s, in role %d: action %d, want %d", row.name, role, got, want)
			}
		}
	}
}
