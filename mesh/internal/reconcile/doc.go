// Package reconcile keeps this node's copies in line with the metadata. It decides which copies to make and to
// delete, and moves no bytes itself: a [Copier] does.
//
// [Reconciler.RunPass] is the single pass behind repair, rebalancing, draining, eviction and garbage collection. Owners
// fetch the blobs that they lack. A surplus copy is deleted only after every owner has confirmed its own copy.
// The owners of a blob are, in this package, its homes (ring.Placement) and the keepers of its pins.
//
//	config.go          the configuration, and the interfaces to disk, metadata and transfers
//	reconciler.go      the state that lasts between passes
//	pass.go            one pass over all blobs
//	scan.go            iterates over local and required blobs in digest order
//	survey.go          places each blob, and asks its homes for their copies
//	copy_states.go     whether a member holds a blob, lacks it, or has no room for it
//	decide.go          the decision table: keep, fetch, send or drop
//	queue.go           the most urgent repairs, in bounded memory
//	schedule.go        when repairs start: during the scan, after it, or in a resumed scan
//	window.go          how many copies run at once, by their bytes
//	repair.go          fetches or sends missing copies
//	stand_in.go        has the next rank fetch a blob that does not fit here
//	evict.go           orders and evicts surplus copies
//	bucket.go          the homes that a bucket replaces, and its confirmation
//	confirm.go         confirms this node's copies to a member that wants to delete its own
//	room.go            evicts at once when the disk runs out of room
//	clock.go           corrects times of use that a wrong clock left
//	garbage.go         lists or purges unreferenced copies
//	trigger.go         events that make a pass due
//	pinned.go          blobs that this node keeps for its zone's pins
//	pinned_missing.go  pinned blobs that this node still lacks
//	recent_pushes.go   blobs that a push may be about to reference
//	health.go          the findings of the last pass
//	failures.go        why downloads to this node failed
package reconcile
