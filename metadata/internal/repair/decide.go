package repair

// Action is the way in which a node gets whole metadata.
type Action int

const (
	// Keep uses the stores as they are.
	Keep Action = iota
	// Mend rebuilds the state from a snapshot and the log, or replaces damaged snapshots and applied entries by a
	// new snapshot. Nothing that the node has acknowledged is lost.
	Mend
	// RebuildLog applies the entries that can be salvaged, and begins a new log. Only a sole voter may, because all
	// its entries are committed.
	RebuildLog
	// Refetch empties all stores, which the leader then fills. A sole voter fills them from the other members.
	Refetch
	// Reseed continues from the seed: with the mesh's identity and settings, but without its images.
	Reseed
	// Wait changes nothing until a leader is confirmed, or all members have answered a sole voter. A Refetch follows.
	Wait
	// Stop changes nothing, and leaves the decision to an operator.
	Stop
)

// role tells whether the node is the only voter, according to its stores.
type role int

const (
	roleUnknown   role = iota
	roleSoleVoter      // no other member votes
	roleFollower       // another member votes
)

// facts holds all that the decision depends on. The base is the state or, if that is damaged or older, the newest
// whole snapshot. Without either, it is empty.
type facts struct {
	role         role
	isOnlyMember bool // a whole state lists no other member
	hasReplicas  bool // the node has last led other members as their only voter
	hasPeers     bool // the node remembers other nodes of its mesh
	isDeleted    bool // the node is a member, and nothing is left of its stores
	hasDamage    bool // of any kind
	isDiverged   bool // the stores may match their checksums, and still be wrong

	isRefetchBegun   bool // the source of a Refetch has been confirmed
	isUnreadable     bool // a read has failed, so the other facts may describe damage that does not exist
	isLongUnreadable bool // reads have failed at an earlier start too, as those of a bad sector do

	isTailLost       bool // the log may have had later entries, or a later term
	hasGapAfterBase  bool // entries between the base and the end of the log are damaged or missing
	needsSnapshot    bool // the base cannot be rebuilt from a whole snapshot and the log
	hasConfiguration bool // the voters as of the base are known
	isSalvageWhole   bool // the base and the salvaged entries hold every command that the node is known to have had
	hasSeed          bool
}

// canMend reports whether the local stores still hold all that the node has acknowledged, in a form that Raft can use.
func (f facts) canMend() bool {
	return !f.isDiverged && !f.isTailLost && !f.hasGapAfterBase && (f.hasConfiguration || !f.needsSnapshot)
}

// decide returns the repair that the damage needs, unless that would replace what may be the best copy.
func decide(f facts) Action {
	repair := chooseRepair(f)
	isLossless := repair == Mend || (repair == RebuildLog && f.isSalvageWhole)
	mayPass := f.isUnreadable && !f.isLongUnreadable
	switch {
	case repair == Keep:
		return Keep
	case repair == Refetch && (f.isRefetchBegun || f.isDeleted):
		return Refetch
	case mayPass && f.role == roleFollower && !f.isRefetchBegun:
		return Wait
	case mayPass:
		return Stop
	case repair == Refetch:
		return Wait
	case f.isUnreadable && !isLossless:
		return Stop
	}
	return repair
}

func chooseRepair(f facts) Action {
	switch {
	case !f.hasDamage:
		return Keep
	case f.canMend():
		return Mend
	case f.role == roleFollower, f.isDeleted:
		return Refetch
	case f.hasReplicas && (f.isDiverged || !f.isSalvageWhole):
		return Refetch
	case f.role == roleUnknown && f.hasPeers && !f.hasSeed: // as their only voter, it would have recorded its replicas
		return Refetch
	case f.isDiverged:
		return Stop
	case f.role == roleSoleVoter && f.isSalvageWhole:
		return RebuildLog
	case f.role == roleSoleVoter && f.isOnlyMember: // the last commands are lost, and no other member can have them
		return RebuildLog
	case f.hasSeed:
		return Reseed
	}
	return Stop
}
