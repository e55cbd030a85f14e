// Package rejoin brings back a member that was offline while the mesh got a leader that it does not
// know.
//
// A member learns the keys of other members from the Raft log, and accepts the log only from a member
// whose key it knows. To break that cycle, a member without a leader fetches the current members from
// another node, and trusts their keys until its own log has caught up.
//
//	rejoin.go  the Service: when to fetch the members, from whom, and when the node has caught up
//	roster.go  the peer route that returns the members, and the checks of its response
//	invite.go  the leader's side: gossips with members that know no current address
//
// A node returns the members only after a quorum has confirmed that its metadata is current, so a
// removed member has no answer to give. The asking node prefers members whose keys it knows. It turns
// to other holders of the mesh secret, as a new node would, only if no such member has an answer and
// most of the voters that it knows are gone.
package rejoin
