// Package deletion decides what must stay and what goes with an image, for flotilla rm, retention, syncs and a
// site's pruning. It also carries out flotilla rm: it previews and deletes tags, images with their platforms
// and attachments, the untagged images of a repository, or all of it. And it plans how to undo that.
//
//	deleter.go     Deleter: the preview, and the transactions; begin here
//	targets.go     what each target of a request selects
//	spared.go      the untagged images that only a deletion by digest takes
//	protection.go  Protection: what the settings protect
//	keeper.go      Keeper: the one answer to why a tag or an image must stay
//	keeper_previous.go  the images that a recall of pinned tags needs
//	keeper_space.go     the space that those images take
//	source.go      Source: a node's one Protection, and what syncs and site lists ask its Keeper
//	site_images.go  the images of the sites' current and previous releases
//	blobs.go       which cached blobs are parts of images that must stay
//	reasons.go     what a preview says of pins and pulls
//	undelete.go    which deleted images and tags return together
//	graph.go       which manifests go with an image, and in which order
//	batches.go     how a large deletion is split into transactions
//
// A preview stores nothing. It returns a hash of the tags and manifests that would go, and the deletion
// is refused unless a second plan has the same hash. Catalog.DeleteAll checks that plan once more when
// its entry is applied, so a tag or an index that was pushed meanwhile never loses a manifest.
package deletion
