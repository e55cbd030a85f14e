// Package trust authenticates and authorizes connections between nodes, with mutual TLS.
//
//	secret.go   reads the mesh's secret, or two during a rotation
//	trust.go    key derivation, this node's certificate, pinned member keys, peer verification
//	token.go    operator tokens, which prove possession of the secret
//	seal.go     encrypts values so that only members can read them
//	port.go     the peer port: accepts connections and routes them by protocol
//	dialer.go   dials nodes by ID, and provides the HTTP client for peers
//	transport.go  the pools of HTTP connections to each node, and its shared connections
//	deflate.go  compresses Raft streams
//	batch.go    sends the TLS records of a large write together
//	conns.go    tracks open connections, and closes those of removed members
//	id.go       UUIDs of nodes and meshes
//
// No other package handles the mesh's secrets and private keys. A certificate proves
// that a node has the secret. The pinned keys, which come from the member list in Raft,
// prove which node it is. So a node with the secret can ask to join under its own ID,
// but cannot impersonate a member.
package trust
