// Package forecast tells what images will take on the links of a centre's sites, before any site is told of them.
//
// Package fleet says what each class of sites has reported. The blobs that a class lacks are found as for a bundle, and
// each is encoded as it would be for the sites. A forecast writes no metadata and asks no upstream, because a mirrored tag
// that moves at the centre moves at the sites too. It leaves only its deltas in this node's cache.
//
//	service.go   Service, and the steps of a forecast
//	content.go   the blobs of images, each image read once
//	download.go  what one class of sites will download
//	groups.go    adds up the classes, and compares them with the sites' limits
package forecast
