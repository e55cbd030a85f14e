// Package failover decides which running node recovers a mesh that has lost its quorum, when the
// operator requests that with a setting that all nodes share (--recover ID).
//
//	failover.go  the Service: follows the request, and collects the promises
//	decide.go    whether this node may recover now, and which members stay
//	peers.go     the peer route that reports a node's state and gives its promise
//	records.go   the file of used IDs, and of the recovery that is due
//
// The node with the newest log recovers, once more than half of the members of its zone have promised
// to let no other node do so for this ID. A node without data promises in place of the member of its
// name. An orchestrator runs each name only once, so two such majorities always share a node, and a
// survivor that is cut off or starts late cannot recover a second time. A node that finds a leader
// marks the ID as used, so a setting that is left in place does nothing in a later outage.
//
// The package only decides. The node then restarts, and carries out the Plan while Raft is stopped.
package failover
