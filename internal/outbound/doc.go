// Package outbound opens connections and sends HTTP requests in such a way that silence is a failure. A dead machine, a
// router that has lost its NAT state and a link that drops large packets all refuse nothing.
//
//	dialer.go       Dialer: the settings, and the order of a name's addresses
//	idle_reader.go  IdleReader: gives up a body that has fallen silent
//	proxy.go        ProxyError: the refusal of a forward proxy
//	race.go         staggered attempts to connect and to shake hands
//	socket.go       access to the descriptor of a connection
//	meter.go        counts the bytes of connections, as the link carries them
//	socket_*.go     the kernel's limits for unacknowledged and unread bytes
//	transport.go    Transport: gives up the connection of a request that timed out
//	window.go       Window: lets a slow reader slow its link at once
//
// Nodes and commands use it through package network, which has the settings for each purpose. Other programs can
// give a Transport to api/client.
package outbound
