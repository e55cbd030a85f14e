// Package cost records what each update takes on a site's link. Package edge reports the result to the centre, whose
// package fleet adds it up.
//
//	meter.go     the bytes and the delta result of each blob that this node downloads from an upstream
//	recorder.go  collects them from all nodes for the blobs of the site's list, and stores the sums
//	update.go    the sums: which update and image a blob counts for
//	layers.go    which layers count as whole, and which are zstd:chunked
package cost
