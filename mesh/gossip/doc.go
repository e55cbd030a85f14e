// Package gossip discovers the other nodes and detects their failure, using
// memberlist's implementation of SWIM.
//
//	members.go     Members: combines liveness with the roster into the ring
//	memberlist.go  memberlist's configuration and delegates
//	transport.go   memberlist's packets and streams on the node's network
//	join.go        joins, rejoins after a partition, and the file of known members
//	meta.go        the metadata that a node announces
//	report.go      a short text that a node publishes with its metadata
//	datagram.go    short messages to one node
//	conflicts.go   detects one node ID at two addresses
//	log.go         forwards memberlist's log, and detects blocked UDP
//
// No other package imports memberlist. Gossip never changes the ownership of blobs:
// Raft decides the roster, and the node passes it to SetRosterAndGoal. Addresses from
// gossip are not trusted: the caller's HTTP client authenticates each peer.
package gossip
