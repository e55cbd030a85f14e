// Package port has what a node's HTTP ports need below their handlers.
//
//	server.go        listeners, timeouts and HTTP/2 windows
//	front.go         keeps the public port open while the node restarts for a failover
//	replay.go        repeats or resumes the reads that such a restart interrupts
//	limits.go        the limit of connections, and what it leaves to requests
//	memory.go        the memory for clients and their socket buffers
//	os_linux.go      system calls for that; os_notlinux.go does without
//	certificates.go  reloads the certificate and the clients' authorities when their files change
//	chain.go         when the certificate, with its intermediates and its CA, expires
//	requests.go      ends the pushes that are stuck, or that a restart interrupts
//	audit.go         the file of the audit log
package port
