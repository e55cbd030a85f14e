// Package release shows the releases that package recall finds, and what a recall, a rollback, an undo or a resume changes
// at the sites. It stores and commits nothing: package api carries out its plans like any other batch of tags.
//
//	service.go   Service, and the state of one request
//	groups.go    which tags or which pin a request is about
//	list.go      pages of releases, with the sites that serve each
//	overview.go  the current releases, and the sites that need an operator
//	images.go    the version tags and states of images
//	changes.go   the rows of every change: from, to, how far, at how many sites
//	following.go when the sites follow a change
//	omitted.go   the releases and deleted tags that a plan passes over
//	rollback.go  the plan of a rollback
//	undo.go      the plan that undoes a change in the history
//	recall.go    the rows of a recall, also at paused sites
//	recall_ranges.go  what version ranges still select after a recall
//	resume.go    the rows of a resume
//
// A repository that the viewer may not list is in no group, so no answer depends on it.
package release
