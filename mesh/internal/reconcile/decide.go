package reconcile

// reconcileAction is what a pass does with one blob on one node.
type reconcileAction uint8

const (
	actionKeep  reconcileAction = iota // do nothing
	actionFetch                        // download a copy to this node
	actionSend                         // send copies to the owners that lack one
	actionDrop                         // delete the local copy
)

// refState says how the metadata references a blob. Code compares the values, so their order
// matters.
type refState uint8

const (
	refNone       refState = iota // not referenced
	refCached                     // referenced only by mirrored repositories, and an upstream still has it
	refOrphaned                   // referenced only by mirrored repositories whose upstreams are offline or removed: one copy must stay
	refReferenced                 // referenced, but no client was promised that the mesh has its bytes
	refWanted                     // some node must hold the blob
)

// isMirrorOnly reports whether only mirrored repositories reference the blob, so that one copy is
// enough.
func (n refState) isMirrorOnly() bool { return n == refCached || n == refOrphaned }

// blobFacts is the complete input for the decision about one blob on this node.
type blobFacts struct {
	held    bool // this node has a durable copy
	isOwner bool // this node should hold the blob, as an owner or as its zone's keeper
	refState
	lost bool // the metadata records the blob as lost

	sources         int  // number of copies on other members and in the bucket
	deniedByAll     bool // every other member lacks the blob, and none is down or silent
	lackingOwners   int  // number of live owners that lack the blob
	lackingStandIns int  // number of live stand-ins and spares that lack the blob; set only while this node is draining
	ranksFirst      bool // this node ranks first among those that could act
	needsHandover   bool // this node is draining, and has the only copy of a mirrored or just pushed blob

	mayDelete      bool // the metadata was current at the start of the pass, and the marks of use are reliable
	pastGrace      bool // the local copy was not used since the pass's cutoff
	cacheOverLimit bool // the surplus copies exceed the cache's limit
	confirmed      bool // every owner confirmed its copy under this membership; for refOrphaned, one other owner did
}

// decideAction is the single decision table for repair, rebalancing, eviction and garbage
// collection. The default is to keep. A copy is deleted only if nothing references it, an upstream
// still has it, or the owners have confirmed their copies.
func decideAction(f blobFacts) reconcileAction {
	switch {
	case f.held && f.refState == refNone && f.pastGrace && f.mayDelete:
		return actionDrop // garbage collection
	case f.held && f.refState == refCached && f.cacheOverLimit && f.mayDelete:
		return actionDrop // eviction of a blob that an upstream still has
	case f.held && f.refState > refCached && (!f.isOwner || f.refState == refOrphaned) && f.cacheOverLimit && f.confirmed && f.mayDelete:
		return actionDrop // eviction after the owners' confirmation
	case f.held && f.refState == refReferenced && f.lackingOwners > 0 && f.ranksFirst:
		return actionSend // the owners do not fetch a blob that is not refWanted
	case f.held && f.refState <= refOrphaned && f.lackingOwners > 0 && f.needsHandover:
		return actionSend // hand over, so that a push can continue without keeping this node from leaving
	case f.held && f.refState == refWanted && f.lackingStandIns > 0:
		return actionSend // they may not know that they are homes
	case !f.held && f.refState == refWanted && f.isOwner && f.sources > 0:
		return actionFetch
	case !f.held && f.refState == refWanted && f.isOwner && f.deniedByAll && f.ranksFirst && !f.lost:
		return actionFetch // a last search; if it fails, the blob is recorded as lost
	}
	return actionKeep
}
