// Package transfer lets a long request outlast its connection. Its handler notices nothing but a pause.
//
//	protocol.go  what the client and the node agree on
//	window.go    the last bytes that either end has sent
//	spill.go     the older of them, on the disk of a node that sends several responses
//	table.go     the transfers of a node, and which of them give way
//	transfer.go  one of them, and its changing connection
//	streams.go   the request's body and the response, as the handler sees them
//
// The client names its request with a random ID in [Header]. After a break it sends, with the same header:
//
//	GET    /flotilla/v1/transfer                  how much of the request's body has the node read?
//	POST   /flotilla/v1/transfer?sent=&received=  the body from byte sent on; the answer is the response from byte received on
//	DELETE /flotilla/v1/transfer                  the client needs nothing more
//
// Each response that stems from the handler repeats the header. A node that does not know the ID answers 404, so a
// client behind a load balancer tries again. Package client has that side.
package transfer
