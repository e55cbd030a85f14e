// Package recall is the one owner of the question what a release was: where it ends, which tags return together, and which
// images stay for that. It only computes. Package broken carries out its plans, package deletion keeps the images that they
// need, package offer applies its rules to pins, and package release shows the releases.
//
//	history.go     History: the transactions that set slots to images; begin here
//	releases.go    where a release ends, as the log has recorded it or as findEnds guesses
//	series.go      the releases of a History, with their IDs and their order
//	planner.go     Planner: the plan for one tag
//	groups.go      the tags that sites switch together
//	guess.go       how far a plan rests on a guess
//	keep.go        the images of the releases that stay for recalls, and the mirrored tags that have returned
//
// A release is the set of images that all tags of a group named at one time. A tag that no --together pin selects is a group of its own.
// Three cases have rules of their own, because no single walk gives their released plans:
//
//	new_tag.go     the group of a tag that has no earlier image
//	newest.go      which version tags may belong to one release under --newest
//	lists.go       which images of moving tags belong to which version of a list
//	list_lines.go  which versions of a list were taken back, and how many recalls lead to each
//
// Add no further rule that guesses. Where a history is unclear, say so through Guess.
package recall
