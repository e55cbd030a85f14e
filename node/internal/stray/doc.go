// Package stray keeps one machine from overruling a healthy quorum. A stray has the mesh's ID, but was admitted by another
// copy of the mesh. A clone runs on a copy of a member's data directory, and so has that member's key.
//
//	standing.go  the peer route through which a node tells which mesh it follows
//	judge.go     Judge: whether a stray proves that this node is outdated or removed
//	probe.go     Prober: asks whoever answers at an address, in any epoch
//	start.go     refuses the start of a clone
//	clones.go    Clones: finds the clones that have started nevertheless
//
// "What takes a node out of service" in docs/design/membership.md has the rules and their limits.
package stray
