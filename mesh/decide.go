package mesh

// reconcileAction is what a pass does about one blob at one node.
type reconcileAction uint8

const (
	actionKeep  reconcileAction = iota // nothing: it stays as it is
	actionFetch                        // make a copy here
	actionSend                         // make copies at the owners that lack one
	actionDrop                         // give up the copy here
)

// refState is how the metadata names a blob.
type refState uint8

const (
	refNone       refState = iota // nothing names it
	refCached                     // only mirrored repositories name it: an upstream has it too
	refOrphaned                   // the same, but no upstream is asked for it any more: one copy must stay
	refReferenced                 // something does, though its bytes were promised to no client
	refWanted                     // some node must hold its bytes
)

// isMirrorOnly reports whether only mirrored repositories name the blob: one copy is enough.
func (n refState) isMirrorOnly() bool { return n == refCached || n == refOrphaned }

// blobFacts is all that decides what becomes of a blob at this node.
type blobFacts struct {
	held    bool // a durable copy is here
	isOwner bool // this node is one of those that should hold it, be it for its zone's pins
	refState
	lost bool // recorded as lost: no member had it

	sources       int  // other members that hold it
	deniedByAll   bool // every other member lacks it, and none is down or silent
	lackingOwners int  // live owners that lack it
	ranksFirst    bool // of those that could act in this node's place, none ranks before it
	needsHandover bool // this node leaves, and has the only copy of what a push may be about to name, or of what is cached

	mayDelete      bool // the metadata was current when the pass began, and marks of use hold
	pastGrace      bool // the copy here was not used since the cutoff of the pass
	cacheOverLimit bool // the copies that need not be here take more than they may
	confirmed      bool // every owner vouches for a durable copy, under this membership; of what is orphaned another one
}

// decideAction is repair, rebalancing, eviction and garbage collection in one table.
// What is not listed stays: a copy goes only because nothing names its bytes,
// because they can be had again, or because every owner vouches for its own.
func decideAction(f blobFacts) reconcileAction {
	switch {
	case f.held && f.refState == refNone && f.pastGrace && f.mayDelete:
		return actionDrop // garbage
	case f.held && f.refState == refCached && f.cacheOverLimit && f.mayDelete:
		return actionDrop // eviction of what needs no second copy
	case f.held && f.refState > refCached && (!f.isOwner || f.refState == refOrphaned) && f.cacheOverLimit && f.confirmed && f.mayDelete:
		return actionDrop // eviction
	case f.held && f.refState == refReferenced && f.lackingOwners > 0 && f.ranksFirst:
		return actionSend // the owners do not know that they should have it
	case f.held && f.refState <= refOrphaned && f.lackingOwners > 0 && f.needsHandover:
		return actionSend // the push may go on elsewhere, and need not keep this node here
	case !f.held && f.refState == refWanted && f.isOwner && f.sources > 0:
		return actionFetch
	case !f.held && f.refState == refWanted && f.isOwner && f.deniedByAll && f.ranksFirst && !f.lost:
		return actionFetch // what is not found now is lost
	}
	return actionKeep
}
