// Package stray keeps one machine from overruling a healthy quorum. A stray has the mesh's ID, but was admitted by another
// copy of the mesh. A clone runs on a copy of a member's data directory, and so has that member's key.
//
//	standing.go  the peer route through which a node tells which mesh it follows
//	judge.go     Judge: whether a stray proves that this node is outdated or removed
//	probe.go     Prober: asks whoever answers at an address, in any epoch
//	start.go     refuses the start of a clone
//	clones.go    Clones: finds the clones that have started nevertheless
//
// "Clones" in docs/design/membership.md has the limits of these rules.
//
// # What takes a node out of service
//
// These are the ways in which other machines can end a node's service. Its own disk, ports and settings can do so too.
// The node:
//
//   - withdraws as the leader of several voters, only if a stray knows all members of this mesh, and has a different
//     set of voters, of which a majority of at least two confirms the stray's leader
//   - withdraws as the only voter, only if a stray meets either of the two conditions in the item above, or a member
//     has later entries and other voters
//   - exits as removed, only if its log says so; or a peer does, which is a member or knows all members, and no voter
//     with a leader still lists the node. A managed node then discards its metadata.
//   - is fenced, only if a member shows a later epoch, and is not known to run in the old one too. It then sets its
//     metadata aside if it is managed, or has no newer changes after a failover.
//   - replaces its metadata by an older history, only if most of its voters have accepted that leader's log
//   - replaces its metadata after a comparison, only if the majority has another hash
//   - exits as a clone, only if it is starting, or the mesh has not recorded its new address, and its identity answers
//     elsewhere
//   - exits because --join refuses it, only if it has always been alone, or no running member accepts its secret
//   - refuses clients as displaced, only if it is the only member of a new mesh
//   - is replaced by a managed node of its name, only if it is down, and a quorum removes it
//   - restarts for --recover or flotilla failover, only if most voters are not running
package stray
