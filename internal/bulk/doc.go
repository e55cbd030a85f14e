// Package bulk runs many transfers at once in bounded memory, so that a restore, an import or a backup pays its round
// trips and syncs once for hundreds of blobs.
//
//	group.go       Budget, and the Group that owns the transfers
//	store.go       stores the blobs of a sequential source
//	read_ahead.go  reads blobs ahead of a writer that needs them in order
//	pace.go        keeps the bytes under way to what a link carries in a few seconds
//	sender.go      the requests of a command, within the limits of the node
//	waves.go       orders items that depend on each other, such as manifests
package bulk
