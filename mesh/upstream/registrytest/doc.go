// Package registrytest serves fake container registries on loopback, for tests of code that pulls
// from them. Each fake imitates the authentication and the quirks of a real system.
//
//	server.go   Start, Server, and request routing
//	system.go   the systems, and how each differs from the specification
//	content.go  adding repositories, images and tags
//	auth.go     passwords, tokens, and detection of leaked credentials
//	lists.go    lists of tags, repositories and referrers
//	policy.go   permissions, blocked images, and rate limits of lists
//	fault.go    fault injection and request counts
//
//	certificate.go  client certificates, and servers that ask for them
//
// The behaviour follows the systems' public documentation and the workarounds in their clients.
// The fakes are read-only and use plain HTTP. If a system has its token server or storage on a
// second host, the fake serves that on another port under the name localhost, because clients
// tell hosts apart by name.
package registrytest
