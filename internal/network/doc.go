// Package network is a node's only way to listen, dial and look up addresses. A node passes one Network to all its
// components, gossip included, so a test can put the whole node on a network in memory.
//
// Every outgoing connection has a Purpose, which sets its timeout and its keep-alives. The timeouts of requests belong
// to their protocols. Package outbound tries the addresses of a name, and gives up silent connections.
package network
