// Package catalogtest opens a real metadata.Catalog for a test, with Raft on a temporary directory and
// the test's network. It also damages single records, for tests of what a failed read decides.
package catalogtest
