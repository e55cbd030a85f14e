// Package recall decides to which image a tag returns, and which tags return with it. It only computes. Package broken
// carries out its plans, and package deletion keeps the images that they need.
//
//	planner.go   Planner: the plan for one tag; begin here
//	groups.go    the tags that sites switch together
//	releases.go  which moves of a group belong to one release
//	new_tag.go   the plan for the group of a tag that has no earlier image
//	lists.go     which images of moving tags belong to which version of a list
//	list_lines.go  which versions of a list were taken back, and how many recalls lead to each
//	newest.go    which version tags may belong to one release under --newest
//	keep.go      the images of the releases that stay for recalls, and the mirrored tags that have returned
//
// A release is what all tags of a group named at one time. A tag that no --together pin selects is a group of its own.
package recall
