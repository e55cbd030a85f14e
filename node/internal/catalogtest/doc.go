// Package catalogtest opens a real metadata.Catalog for a test, with Raft on a temporary directory and
// the test's network.
package catalogtest
