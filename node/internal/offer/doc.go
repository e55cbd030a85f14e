// Package offer computes what each pin for sites selects in one view of the tags, with the earlier versions that take the
// place of blocked images. It has no goroutine and no clock, and knows no site. Package fleet merges its results into lists,
// and package recall has the rules for where a release ends.
//
//	pin.go                Pin, and the table of pins
//	versions.go           the stored earlier versions of their lists
//	evaluate.go           Result: which tags each pin selects; begin here
//	evaluate_names.go     the same for pins by digest and with a list
//	evaluate_blocks.go    tags whose images are blocked
//	evaluate_versions.go  the earlier version of a list that returns then, and those that stay for it
//	evaluate_moving.go    the moving tags of such a list, which return with its versions
//	evaluate_marks.go     tells sites which blocked entries have a replacement
//	newest.go             the order of tags for --newest
//	newest_together.go    reads the versions of several repositories
//	fallbacks.go          tells a new block what sites get in place of its image
//	version_tags.go       the tag by which people know an image
//	releases.go           the releases of a list, and of a pin with --newest
//	protect.go            the tags and images that must stay for the pins and their recalls
package offer
