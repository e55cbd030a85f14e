// Package address chooses the IP address at which other nodes reach this one, and follows it while the node runs.
//
//	decide.go   the decision, as a pure function of what the machine shows
//	tracker.go  Tracker: collects those facts at the start and afterwards, and remembers the choice
//	peers.go    the addresses of the other nodes
//
// Gossip announces the chosen address. A name from --advertise stays the address of the peer port, but members dial it
// at the address from gossip first, so they need no DNS to reach each other. Choosing never fails.
package address
