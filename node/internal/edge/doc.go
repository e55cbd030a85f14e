// Package edge is the site's side of a centre and its sites. It makes the mesh's tags follow a site
// list, which package sitelist defines.
//
// Begin with applier.go. The Applier works on every mesh, for polls and bundles alike.
//
//	applier.go       Applier, its options and its result
//	accept.go        the order of lists, and the holds after a restore and before a mass removal
//	ledger.go        which tags and images lists have brought
//	ledger_store.go  the ledger in the mesh's settings
//	pass.go          one attempt to reach the list: groups, switches and progress
//	pass_copy.go     copies one entry with its attachments
//	prune_tags.go    removes the tags that the list has dropped
//	prune_images.go  deletes old images, after a week or for room
//	reasons.go       why a tag is incomplete
package edge
