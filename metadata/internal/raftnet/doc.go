// Package raftnet carries Raft's RPCs between members, over links that may be slow, long or broken. It knows
// nothing of the log's content or of the state, and asks a [Server] for what depends on them.
//
// Give the result of [New] to Raft, and then call [Transport.Start].
//
//	transport.go   the constructor, and outbound RPCs, retried when a member returns
//	batch.go       sizes each request to the member's link
//	gather.go      lets a request to a distant member wait for the entries just behind it
//	heartbeats.go  throttles heartbeats between zones
//	elections.go   vote requests; voters in the preferred zones campaign first
//	acks.go        how far each member has stored the leader's log
//	inbound.go     inbound RPCs, and their refusal by a read-only replica
//	conns.go       connections and their deadlines
//	leaders.go     callbacks for changes of the leader
//	logger.go      adapts the node's logger to hclog
package raftnet
