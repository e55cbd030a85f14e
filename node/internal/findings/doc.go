// Package findings says what "flotilla scan" should scan, and answers from its result which images have a vulnerability,
// and where they are. It runs no scanner, and deletes and refuses nothing. Package scanresult has the format.
//
//	service.go    Service, and what it needs from its node
//	setting.go    the section "scanning", and the protection of the result
//	result.go     which result counts, and loading it
//	platforms.go  from a manifest to the images that a scanner can read
//	summary.go    the findings of one image or index
//	inventory.go  all images that are in use or scanned, with their places
//	targets.go    what to scan
//	search.go     the search, as far as a client may see
//	status.go     warnings, and the figures for metrics
//
// # Trust
//
// The result counts if the record of its tag names the robot. That record is part of the tag, so it outlasts the history
// and is in every backup. In a mesh without accounts any result counts.
//
// # Cost
//
// A node loads a result when it is first asked, and keeps one. An inventory reads all repositories and asks all members,
// so concurrent searches share one. Sites are bit sets in it, and get their names only for one page of an answer.
package findings
