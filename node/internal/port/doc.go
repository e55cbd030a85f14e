// Package port has what a node's HTTP ports need below their handlers.
//
//	server.go        listeners, timeouts and HTTP/2 windows
//	limits.go        limits of connections and requests
//	certificates.go  reloads the certificate when its files change
//	audit.go         the file of the audit log
package port
