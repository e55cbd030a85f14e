// Package provenance decides which mirrored repository may use a blob that the mesh has.
//
// The mesh stores each blob once, whichever repositories use it. An upstream can name any digest
// in a manifest and answer 200 to any HEAD, so its word must not open a blob that belongs to a
// restricted repository: one that anonymous clients may not pull. Such a blob is served or linked
// in a mirrored repository only after that repository's upstream has sent matching bytes.
//
// Nodes record for which repositories a blob was obtained legitimately. So an
// image that was pulled stays available in an outage, even if its layers are later pushed to a
// restricted repository.
//
// The check reads the metadata as it is now. It does not protect a blob in the moments before
// a restricted repository names it. Nor does it protect a blob of a deleted image, until garbage
// collection, from an upstream that names it in a manifest.
//
//	guard.go  Guard: which proof a repository needs, and how it is obtained; begin here
//	peers.go  the records of other nodes
//	store.go  this node's records, and their pruning
package provenance
