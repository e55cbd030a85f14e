// Package broken finds the images that cannot be pulled because a blob is lost, deleted or has no live copy,
// and moves their tags back to complete images.
//
//	broken.go      Service and its dependencies
//	inspect.go     whether images are broken, complete or neither
//	states.go      the same for the images of releases
//	deleted.go     parts of tagged images that clients have deleted, and the line for the status
//	list.go        one page of broken images
//	plan.go        the plans of package recall, for that page and for a block
//	indirect.go    the plans of a recall that move no tag of the blocked image
//	candidates.go  whether a tag can be set to an earlier image
//	expired.go     earlier images that housekeeping has deleted, and a recall brings back
//	last_release.go  the warnings for a block that takes a pinned tag's last earlier release, or follows its deletion
//	lifted.go      the warnings for a removed block whose recall has moved tags
//	rollback.go    carries out one plan
//
// An image is a manifest with its blobs and, for an index, all its children. Its signatures and
// other referrers are images of their own: a lost signature does not break what it signs.
//
// Every answer comes from asking the members at the time of the request. The package stores only
// which parts of tagged images clients have deleted. Such a record has no effect once the part is back
// or no tag needs it.
package broken
