// Package reach finds broken links between members that are up, and routes connections around them.
// Gossip reaches a node through other nodes, so it reports a member as up although its peer port
// cannot be reached. The package also finds members that are up, but much slower than the others.
//
//	monitor.go  Monitor: the state of this node's links, and its loop
//	probe.go    when a link is probed, and when it counts as broken
//	handshake.go  probes with packets of full size
//	socket_*.go what the kernel knows of a connection
//	conn.go     opens connections, and watches them for missing responses
//	relay.go    tunnels through a member that reaches both ends
//	report.go   the compact form in which gossip carries a node's broken links and delays
//	view.go     View: the broken links of the whole mesh
//	cutoff.go   whether this node has lost all links to the voters
//	status.go   the broken links in the status, and their warnings
//	delays.go   measures the delays of this node's disk, link and process
//	delays_link.go  probes for the delay of the link, and for lost packets
//	delays_recheck.go  keeps measuring while a member is slow, so that an idle one learns of its recovery
//	outliers.go decides which members are slow
//
// A link has a direction: it is broken if one member cannot open a TCP connection to the peer port
// of another, or a handshake stalls there.
// Links are probed on suspicion, such as a request without a response, and otherwise in
// a slow rotation over the zones.
//
// A failed probe does not tell a broken link from a dead node. So a link is published only once it
// is confirmed by a sign that the member runs, and a crash causes no gossip from this package.
//
// A relay copies bytes between two members. TLS runs from end to end, so the relay can neither read
// nor impersonate. A tunnel has one relay, which connects directly, so tunnels cannot loop.
//
// Some probes use full-size packets, to find a link that drops only those. Nodes of different zones need no link if
// both have weight 0 and no vote.
package reach
