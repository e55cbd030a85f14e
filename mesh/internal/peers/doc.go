// Package peers is the lowest layer of package mesh: it talks to the other members. It calls nothing above it.
//
// [Self] is this node as all layers share it: identity, membership, timeouts, background tasks and counters. [Client]
// sends requests, and remembers who did not answer.
//
//	self.go            Self and Membership; in which zone a node is
//	timeouts.go        how long a node waits for a peer
//	stats.go           counters for metrics
//	client.go          Client; unresponsive members; opens connections ahead of a transfer
//	shared.go          the connections that the small requests of a bulk job share
//	call.go            small requests to members
//	holdings.go        asks a member which blobs it holds, or to confirm its copies
//	neighbours.go      asks members for a blob, in shared requests
//	body.go            request bodies with timeouts
//	copy_body.go       the received body of a copy: its timeout, acknowledgements, and stopping it early
//	probe.go           sends and reads arbitrary bytes to measure a link
//	uplink.go          tells a slow receiver from a full uplink
//	headers.go         the headers that both pushes and downloads use
//	response.go        ranges, errors and write deadlines for handlers
package peers
