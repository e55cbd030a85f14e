// Package catalogtest opens a real metadata.Catalog for a test, with Raft on a temporary directory and
// a loopback socket.
package catalogtest
