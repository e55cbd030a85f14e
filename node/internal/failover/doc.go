// Package failover decides which running node recovers a mesh that has lost its quorum. The operator requests that
// with a command (flotilla failover), or with a setting that all nodes share (--recover ID@ZONE).
//
//	failover.go        the Service: follows the setting, and collects the promises
//	decide.go          whether this node may recover now, and which members stay
//	peers.go           the peer route that reports a node's state and gives its promise
//	records.go         the file of used IDs, and of the recovery that is due
//	origin.go          what is remembered of a recovery
//	command_api.go     the preview, start and result of a command, at any survivor
//	command.go         carries out a command, at the survivor with the newest log
//	command_decide.go  when a command is refused
//	command_survey.go  asks the members about themselves, and about the lost ones
//
// Invariant: the members of one zone start at most one new epoch from each epoch. It holds if the
// orchestrator runs each name only once, and no data directory is deleted during the recovery:
//
//   - A request names the one zone that may act on it. Majorities of different zones do not intersect,
//     so the operator must choose, and must fence the nodes that this zone cannot reach.
//   - The node with the newest log needs a promise from every node that it sees, and these must stand for
//     more than half of its zone. A node without data stands for the member of its name. Two candidates
//     therefore share a node.
//   - That node promises an ID to one candidate only. It promises another ID of the same epoch only if the
//     first candidate takes part too, or an empty node has its name. An absent one may have recovered.
//   - A candidate that has since given a promise does not store its Plan, and one with a Plan gives none.
//
// A node that finds a leader marks the ID as used, so a setting that is left in place does nothing in a
// later outage. A command gets a new ID, and lives only in memory, for a minute at most.
//
// The package only decides. The node then restarts, and carries out the Plan while Raft is stopped. Only
// the process that made a Plan may begin it: later, the mesh may have a quorum again.
package failover
